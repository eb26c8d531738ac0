package podman

import "github.com/strakeproject/strake/internal/text/lazy"

// PortableFlag matches the flags that mean the same on each machine.
var PortableFlag = lazy.Regexp(`(?s)^--(no-cache|pull|squash|squash-all|network=(host|none|private|default)|build-arg=[^=]+=.*|env=[^=]+=.*|` +
	`build-context=[^=]+=container-image://[0-9a-f]{64}|` +
	`(add-host|annotation|dns|dns-option|dns-search|label|no-cache|pull|retry|retry-delay|shm-size|target|tls-verify|ulimit)=.*)$`)
