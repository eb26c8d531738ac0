//go:build linux

package parts

import (
	"context"
	"io"
)

// archiver is the backend.VolumeArchiver of a machine. It passes the volumes of other machines on to their API.
type archiver struct{ *Set }

func (f archiver) ExportVolume(ctx context.Context, name, machine string, w io.Writer) error {
	if machine == f.cfg.Machine.ID {
		if id, err := f.groupOf(ctx, name); err != nil {
			return err
		} else if id != "" {
			return f.keeper.Export(ctx, id, name, w)
		}
		return f.copier.Export(ctx, name, w)
	}
	client, err := f.client(ctx, machine)
	if err != nil {
		return err
	}
	return client.ExportVolume(ctx, name, machine, w)
}

func (f archiver) ImportVolume(ctx context.Context, name, machine string, r io.Reader) (kept string, _ error) {
	if machine == f.cfg.Machine.ID {
		if id, err := f.groupOf(ctx, name); err != nil {
			return "", err
		} else if id != "" {
			return f.keeper.Import(ctx, id, name, r)
		}
		return f.copier.Import(ctx, name, r)
	}
	client, err := f.client(ctx, machine)
	if err != nil {
		return "", err
	}
	return client.ImportVolume(ctx, name, machine, r)
}

func (f archiver) CreateVolume(ctx context.Context, name, machine string, r io.Reader) error {
	if machine == f.cfg.Machine.ID {
		return f.copier.Create(ctx, name, r)
	}
	client, err := f.client(ctx, machine)
	if err != nil {
		return err
	}
	return client.CreateVolume(ctx, name, machine, r)
}
