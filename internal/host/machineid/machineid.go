// Package machineid reads the ID of a machine, see machine-id(5).
package machineid

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Read returns the content of /etc/machine-id below root, which is "/" for this machine. It returns ""
// and an error if the file is missing or empty.
func Read(root string) (string, error) {
	path := filepath.Join(root, "/etc/machine-id")
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	id := strings.TrimSpace(string(text))
	if id == "" {
		return "", fmt.Errorf("%s is empty", path)
	}
	return id, nil
}
