version: "2"
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
formatters:
  enable: [gofumpt]
linters:
  default: none
  enable:
    - depguard
    - errcheck
    - forbidigo
    - gochecknoinits
    - govet
    - ineffassign
    - misspell
    - staticcheck
    - unconvert
    - unused
  exclusions:
    rules:
      # An error while closing or removing something has no consequences here.
      - linters: [errcheck]
        source: '(defer|func\(\) \{) .*\.?(Close|Stop|Remove|RemoveAll)\('
      - linters: [errcheck]
        path: (_test\.go|^schedule/internal/testing/)
        source: '^\s*go |\.(Close|Stop|Remove|RemoveAll)\('
      # These programs are not protected from the OOM killer.
      - linters: [forbidigo]
        path: (_test\.go$|test/|/testing/|^examples/|^internal/lab/|^cloudconfig/|^cmd/internal/|^internal/host/command/)
      # Only the pure packages must do without a clock.
      - linters: [forbidigo]
        text: a pure package reads no clock
        path-except: ^schedule/(record/|internal/(base/(epoch|invalid|label|stored|wording)/|layout/|machine/activity/|data/(datamark|transition)/|releases/(depends|planned|release|remains|standin|trial)/|status/(diagnosis/|[^/]*$)))
  settings:
    forbidigo:
      forbid:
        - pattern: ^exec\.Command(Context)?$
          msg: use command.New, or the program inherits the daemon's protection from the OOM killer
        - pattern: ^time\.(Now|Since|Until)$
          msg: a pure package reads no clock, so pass the time
    staticcheck:
      # Without quick fixes and rules on the form of names and comments.
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022]
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (*os.File).Close
        - (net.Listener).Close
        - (net.Conn).Close
    depguard:
      # Each folder lists the packages of this module that it may import. A name with $ is
      # one package, without $ it includes the subfolders. cmd, examples and internal/systemtest import all.
      # Tests may also use kv/memory. All folders may import internal.
      rules:
        internal:
          list-mode: lax
          files: ["${base-path}/internal/**", "!${base-path}/internal/{systemtest,container/twin,logs}/**"]
          allow: [github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: internal imports no other folder}]
        twin:
          list-mode: lax
          files: ["${base-path}/internal/{container/twin,logs}/**"]
          allow: [github.com/strakeproject/strake/unit$, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: "twin and logs serve unit/quadlet and other folders, so they import only package unit"}]
        raftstore:
          list-mode: lax
          files: ["${base-path}/raftstore/**"]
          allow: [github.com/strakeproject/strake/raftstore, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: raftstore imports no other folder}]
        unit:
          list-mode: lax
          files: ["${base-path}/unit/**"]
          allow: [github.com/strakeproject/strake/unit, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: unit imports no other folder}]
        kv:
          list-mode: lax
          files: ["${base-path}/kv/**", "!${base-path}/kv/{internal/state,internal/tree,mvcc,rpc}/**", "!${base-path}/kv/tree/**", "!${base-path}/kv/member/**", "!${base-path}/kv/cluster/**", "!${base-path}/kv/server/**"]
          allow: [github.com/strakeproject/strake/kv, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: kv imports no other folder}]
        kv-replicated:
          list-mode: lax
          files: ["${base-path}/kv/{internal/state,internal/tree,mvcc,rpc}/**", "${base-path}/kv/tree/**", "${base-path}/kv/member/**", "${base-path}/kv/cluster/**", "${base-path}/kv/server/**"]
          allow: [github.com/strakeproject/strake/kv, github.com/strakeproject/strake/raftstore, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: these packages import only kv and raftstore}]
        # The rule leaves out the parts that only a node runs, where the capabilities meet.
        schedule:
          list-mode: lax
          files: ["${base-path}/schedule/**", "!${base-path}/schedule/{clustertest,deploy,fleet,node}/**", "!${base-path}/schedule/internal/parts/*.go", "!${base-path}/schedule/internal/{machine/netcheck,sites/router,status/diagnosis,testing}/**", "!$test"]
          allow: [github.com/strakeproject/strake/schedule, github.com/strakeproject/strake/kv$, github.com/strakeproject/strake/unit$, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: schedule imports only the packages kv and unit}]
        deploy:
          list-mode: lax
          files: ["${base-path}/schedule/{deploy,fleet}/**", "${base-path}/schedule/internal/parts/*.go", "!$test"]
          allow: [github.com/strakeproject/strake/schedule, github.com/strakeproject/strake/kv$, github.com/strakeproject/strake/unit, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: deploy and fleet import only the folders schedule and unit, and the package kv}]
        clustertest:
          list-mode: lax
          files: ["${base-path}/schedule/clustertest/**"]
          allow: [github.com/strakeproject/strake/schedule, github.com/strakeproject/strake/kv/memory$, github.com/strakeproject/strake/unit/memory$]
          deny: [{pkg: github.com/strakeproject/strake, desc: "clustertest imports only the folder schedule, and the store and the Runner in memory"}]
        node:
          list-mode: lax
          files: ["${base-path}/schedule/**", "!${base-path}/schedule/node/**"]
          deny: [{pkg: github.com/strakeproject/strake/schedule/node, desc: only cmd and examples import node}]
        cloudconfig:
          list-mode: lax
          files: ["${base-path}/cloudconfig/**", "!$test"]
          allow: [github.com/strakeproject/strake/cloudconfig, github.com/strakeproject/strake/kv$, github.com/strakeproject/strake/unit$, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: cloudconfig imports only the packages kv and unit}]
        overlay:
          list-mode: lax
          files: ["${base-path}/overlay/**", "!$test"]
          allow: [github.com/strakeproject/strake/overlay, github.com/strakeproject/strake/kv$, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: overlay imports only the package kv}]
        reboot:
          list-mode: lax
          files: ["${base-path}/reboot/**", "!$test"]
          allow: [github.com/strakeproject/strake/reboot, github.com/strakeproject/strake/kv$, github.com/strakeproject/strake/internal]
          deny: [{pkg: github.com/strakeproject/strake, desc: reboot imports only the package kv}]
        # Interfaces and pure logic: no I/O and no other modules.
        pure:
          list-mode: strict
          files: ["${base-path}/kv/*.go", "${base-path}/kv/memory/*.go", "${base-path}/schedule/*.go", "${base-path}/unit/*.go", "!$test"]
          allow:
            - $gostd
            - github.com/strakeproject/strake/internal/friend$
            - github.com/strakeproject/strake/internal/level$
            - github.com/strakeproject/strake/internal/text/lazy$
            - github.com/strakeproject/strake/internal/text/usertext$
            - github.com/strakeproject/strake/internal/wait$
            - github.com/strakeproject/strake/kv
            - github.com/strakeproject/strake/schedule
            - github.com/strakeproject/strake/unit
          deny:
            - {pkg: os, desc: no I/O here}
            - {pkg: net$, desc: no I/O here}
            - {pkg: net/http, desc: no I/O here}
            - {pkg: syscall, desc: no I/O here}
        # The nouns of a cluster and their rules lie below the store.
        nouns:
          list-mode: lax
          files: ["${base-path}/schedule/record/*.go", "${base-path}/schedule/internal/{base/epoch,base/invalid,base/label,base/stored,base/wording,layout,machine/activity,data/datamark,data/transition,releases/depends,releases/planned,layout/procedure,releases/release,releases/remains,releases/standin,releases/trial,status}/*.go", "!$test"]
          deny:
            - {pkg: github.com/strakeproject/strake/kv, desc: the store lies above}
            - {pkg: github.com/strakeproject/strake/schedule/internal/recordstore, desc: the store lies above}
            - {pkg: github.com/strakeproject/strake/schedule/registry, desc: the store lies above}
            - {pkg: os, desc: no I/O here}
            - {pkg: net$, desc: no I/O here}
            - {pkg: net/http, desc: no I/O here}
            - {pkg: syscall, desc: no I/O here}
        # The node wires, and package diagnosis judges.
        diagnosis:
          list-mode: lax
          files: ["${base-path}/schedule/node/internal/diagnosis/*.go", "!$test"]
          deny:
            - {pkg: github.com/strakeproject/strake/kv$, desc: the caller reads the store}
            - {pkg: github.com/strakeproject/strake/schedule/internal/recordstore, desc: the caller reads the store}
            - {pkg: github.com/strakeproject/strake/schedule/registry, desc: the caller reads the store}
            - {pkg: context, desc: no I/O here}
            - {pkg: os, desc: no I/O here}
            - {pkg: net$, desc: no I/O here}
            - {pkg: net/http, desc: no I/O here}
