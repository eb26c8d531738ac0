// Package bundle turns a folder into units, as systemd and Podman would read it. It needs neither of them.
//
// A bundle is one unit file that contains its drop-ins and all that it refers to, such as a .volume file or a mounted
// folder. So the unit can run on any machine. Package unit/quadlet runs bundles.
package bundle
