// Package storeflags has the flags with which programs log in to the store.
package storeflags

import "github.com/strakeproject/strake/kv/client"

// Credentials is embedded in the flags of a program. The program sets kong's variable "program" to the
// prefix of its environment variables. It declares the endpoints itself, because their flag has another
// name and syntax in each program.
type Credentials struct {
	EtcdCafile   string `env:"${program}_ETCD_CAFILE" placeholder:"PATH" help:"Certificate authorities of etcd. Default: the system's."`
	EtcdCertfile string `env:"${program}_ETCD_CERTFILE" placeholder:"PATH" help:"TLS client certificate for etcd."`
	EtcdKeyfile  string `env:"${program}_ETCD_KEYFILE" placeholder:"PATH" help:"Key of the TLS client certificate for etcd."`
	EtcdPassword string `env:"${program}_ETCD_PASSWORD" placeholder:"PASSWORD" help:"Password for etcd."`
	EtcdUsername string `env:"${program}_ETCD_USERNAME" placeholder:"NAME" help:"User name for etcd."`
}

// Client returns a client of the v2 API with cfg and the credentials.
func (c Credentials) Client(cfg client.Config) (*client.Client, error) {
	if err := c.AddTo(&cfg); err != nil {
		return nil, err
	}
	return client.New(cfg)
}

// AddTo sets the user and TLS.
func (c Credentials) AddTo(cfg *client.Config) (err error) {
	cfg.Username = c.EtcdUsername
	cfg.Password = c.EtcdPassword
	cfg.TLS, err = client.TLSFiles{CertFile: c.EtcdCertfile, KeyFile: c.EtcdKeyfile, CAFile: c.EtcdCafile}.Config()
	return err
}

// API is embedded like Credentials, in a program that works with both APIs.
type API struct {
	EtcdAPI string `name:"etcd-api" env:"${program}_ETCD_API" enum:",v2,v3" default:"" placeholder:"v2|v3" help:"API of etcd. Default: the one that has the keys."`
}
