package composefile

import (
	"encoding/json"
	"strings"
)

// CheckTimes are the keys of a container's health check beside its command.
var CheckTimes = []string{"HealthInterval", "HealthTimeout", "HealthRetries", "HealthStartPeriod"}

// HealthCmd returns the value of Podman's --health-cmd for a test in Docker's form, with two elements or more.
// Podman 5.4 misreads a list that begins with CMD, and gives a list of one word to a shell.
func HealthCmd(test []string) string {
	list := test[1:]
	switch {
	case test[0] != "CMD":
		list = []string{"CMD-SHELL", strings.Join(list, " ")}
	case len(list) > 1:
	case len(strings.Fields(list[0])) == 1:
		return "CMD " + list[0]
	default:
		list = []string{"CMD-SHELL", "exec '" + strings.ReplaceAll(list[0], "'", `'\''`) + "'"}
	}
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(list) // it accepts each text
	return strings.TrimSpace(text.String())
}
