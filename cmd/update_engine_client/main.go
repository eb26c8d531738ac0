// Command update_engine_client controls the update service of this machine, on Strake's image.
//
// Flags and output follow the program of CoreOS, but -update exits with 1 if the update fails. See docs/os.md.
package main

import "github.com/strakeproject/strake/cmd/internal/updateclient"

func main() { updateclient.Main() }
