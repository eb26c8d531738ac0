//go:build linux

package machines_test

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// The test follows the comment in kube-apiserver.service. It runs alone, because Kubernetes keeps the processors busy.
func TestTheControlPlaneOfKubernetesRunsOnACluster(t *testing.T) {
	programs := map[string]string{}
	for _, name := range []string{"kubeadm", "kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		path, err := exec.LookPath(name)
		if err != nil {
			t.Fatal(err)
		}
		programs[name] = path
	}
	s := newSite(t, 3, func(c *machinelab.Config) {
		if c.Name == "m3" {
			return
		}
		c.Files["/etc/strake.yaml"] = machinelab.File{Content: "machine: {metadata: {kubernetes: control}}\n"}
		for name, path := range programs {
			if c.Programs["/usr/local/bin/"+name] = path; name != "kubeadm" {
				c.Files["/root/kubernetes/"+name+".service"] = machinelab.File{Content: example(t, "units/kubernetes/"+name+".service")}
			}
		}
	})
	s.form()
	m1, m2 := s.machines[0], s.machines[1]
	for i, m := range []*machinelab.Machine{m1, m2} {
		if m != m1 {
			run(t, m, "mkdir -p /etc/kubernetes/pki && echo "+run(t, m1, "cd /etc/kubernetes/pki && tar -c ca.* sa.* | base64 -w 0")+" | base64 -d | tar -xC /etc/kubernetes/pki")
		}
		run(t, m, fmt.Sprintf(`ip route add default via 10.77.0.3; for phase in certs kubeconfig; do
			kubeadm init phase $phase all --kubernetes-version $(kubeadm version -o short) --apiserver-advertise-address 10.77.0.%d || exit; done
			sed -n 's/ *client-.*-data: //p' /etc/kubernetes/super-admin.conf | while read -r data; do echo $data | base64 -d; done >/root/admin.pem`, i+1))
	}
	api := func(path string) string {
		return "curl -fsS -m 10 --cacert /etc/kubernetes/pki/ca.crt --cert admin.pem --connect-to ::127.0.0.1: https://kubernetes:6443" + path
	}
	const deployments = "/apis/apps/v1/namespaces/default/deployments"
	transcript(t, m1, `
$ fleetctl apply kubernetes
$ eventually strake status
^kube-apiserver.service +launched +active on m1, m2 +working
$ eventually `+api("/api/v1/namespaces/default/serviceaccounts/default")+`
$ `+api(deployments)+` --json '{"metadata": {"name": "web"}, "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "web"}}, `+
		`"template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web"}]}}}}'
$ eventually `+api("/api/v1/pods")+` | grep -c '"reason": "Unschedulable"'
^1$`)

	s.powerOff(0)
	transcript(t, m2, `
$ until `+api(deployments+"/web")+` -X PATCH -H 'Content-Type: application/merge-patch+json' -d '{"spec": {"replicas": 3}}'; do sleep 1; done
$ eventually `+api("/api/v1/pods")+` | grep -c '"reason": "Unschedulable"'
^3$
$ ETCDCTL_API=3 etcdctl get --prefix /registry/pods/ --count-only
^3$`)
}
