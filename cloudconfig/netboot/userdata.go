//go:build linux

package netboot

import (
	"bytes"
	_ "embed"
	"fmt"
	"mime/multipart"
	"net/netip"
	"net/textproto"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/internal/userdata"
)

//go:embed install.sh
var installScript string

// installUnit is not of the type oneshot, because coreos-cloudinit limits the time of a start.
const installUnit = `[Unit]
Description=Install this machine
SuccessAction=reboot

[Service]
Type=exec
RuntimeDirectory=strake-install
Environment=MACHINE_URL=%s RELEASE_URL=%s VERSION=%s DISK=%s
ExecStart=/bin/sh /run/strake-install.sh
StandardOutput=journal+console
`

// liveConfig returns the cloud-config of the system in RAM. It has the SSH keys of the machine, for a look
// at a failure.
func (s *Server) liveConfig(m *machine, version string) ([]byte, error) {
	own, err := m.config()
	if err != nil {
		return nil, err
	}
	return cloudconfig.Marshal(&cloudconfig.Config{
		Hostname:          m.Name,
		SSHAuthorizedKeys: own.SSHAuthorizedKeys,
		WriteFiles:        []cloudconfig.File{{Path: "/run/strake-install.sh", Content: installScript, Mode: 0o644}},
		CoreOS: cloudconfig.CoreOS{Units: []cloudconfig.Unit{{
			Name: "strake-install.service", Runtime: true, Command: "start",
			Content: fmt.Sprintf(installUnit, s.machineURL(m), s.releaseURL(), version, m.Disk),
		}}},
	})
}

// diskConfig returns the user-data of the installed system. The machine's own user-data stays as it is
// written, in further parts of a MIME message: parsing would lose scripts and variables such as $private_ipv4.
func (s *Server) diskConfig(m *machine, address, token string) ([]byte, error) {
	own, err := m.config()
	if err != nil {
		return nil, err
	}
	added := &cloudconfig.Config{Hostname: m.Name}
	if own.CoreOS.Update.Group == "" {
		added.CoreOS.Update.Group = s.cfg.Channel
	}
	if own.CoreOS.Update.Server == "" {
		added.CoreOS.Update.Server = s.updateServer
	}
	if s.cfg.Invite != nil {
		added.Strake = cloudconfig.Strake{Join: []string{address}, Token: token, Name: m.Name}
	}
	text, err := cloudconfig.Marshal(added)
	if err != nil || len(m.UserData) == 0 {
		return text, err
	}
	parts, err := userdata.Unpack(m.UserData)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	message := multipart.NewWriter(&out)
	fmt.Fprintf(&out, "Content-Type: multipart/mixed; boundary=%s\r\nMIME-Version: 1.0\r\n\r\n", message.Boundary())
	types := map[userdata.Kind]string{userdata.KindCloudConfig: "text/cloud-config", userdata.KindScript: "text/x-shellscript"}
	for _, p := range append([]userdata.Part{{Kind: userdata.KindCloudConfig, Text: string(text)}}, parts...) {
		if p.Kind == userdata.KindEmpty {
			continue
		}
		w, err := message.CreatePart(textproto.MIMEHeader{"Content-Type": {types[p.Kind]}})
		if err != nil {
			return nil, err
		}
		fmt.Fprint(w, p.Text)
	}
	err = message.Close()
	return out.Bytes(), err
}

// config parses the machine's own user-data. The addresses are examples: only the machine knows its own.
func (m Machine) config() (*cloudconfig.Config, error) {
	v4, v6 := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")
	data, err := cloudconfig.Read(m.UserData, cloudconfig.Addresses{PublicIPv4: v4, PrivateIPv4: v4, PublicIPv6: v6, PrivateIPv6: v6})
	return data.Config, err
}
