package cloudconfig_test

import (
	"slices"
	"testing"

	"github.com/strakeproject/strake/cloudconfig"
)

func TestSubstituteReplacesAddressesAndReportsUnknownOnes(t *testing.T) {
	a := cloudconfig.ReadAddresses(func(name string) string { return map[string]string{"COREOS_PRIVATE_IPV4": "10.0.0.1"}[name] })
	got, report := cloudconfig.Substitute(`$private_ipv4,\$private_ipv4,$public_ipv4`, a)
	if want := "10.0.0.1,$private_ipv4,"; got != want || len(report) != 1 {
		t.Errorf("got %q, %v, want %q and one warning", got, report, want)
	}
}

func TestADraftReadsAllOrNothing(t *testing.T) {
	u, err := cloudconfig.NewDraft([]byte("#!/bin/sh\n")).Read(cloudconfig.Addresses{})
	if err != nil || !slices.Equal(u.Scripts, []cloudconfig.Script{"#!/bin/sh\n"}) {
		t.Errorf("script: got %+v, %v, want the script", u, err)
	}
	invalid := cloudconfig.NewDraft([]byte("#cloud-config\nhostname: [\n"))
	if u, err := invalid.Read(cloudconfig.Addresses{}); u != nil || err == nil || len(invalid.Report()) == 0 {
		t.Errorf("invalid YAML: got %v, %v, %v, want nil, an error and a report", u, err, invalid.Report())
	}
}
