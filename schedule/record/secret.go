package record

// MaxSecretBytes is the largest size of a secret. systemd allows 1 MiB for all credentials of a
// unit.
const MaxSecretBytes = 512 << 10

// SecretComparison tells whether the cluster has a given value of a secret.
type SecretComparison struct {
	// IsStored is true if the secret has the value.
	IsStored bool `json:"isStored"`
	// Fingerprint is equal for equal names and values. Without the key of the cluster, it does not help to guess the value.
	Fingerprint string `json:"fingerprint"`
}

// SecretUse is the name of a secret with the units that need it.
type SecretUse struct {
	Name  string   `json:"name"`
	Units []string `json:"units,omitempty"` // loaded or launched
}
