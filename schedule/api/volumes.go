package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/strakeproject/strake/schedule/record"
)

type volumeList struct {
	Volumes []record.Volume     `json:"volumes,omitempty"`
	Groups  record.VolumeGroups `json:"groups,omitempty"`
}

// Volumes lists the records of volumes, including forgotten ones. If the server is too old to have
// them, the error matches [errors.ErrUnsupported].
func (c *Client) Volumes(ctx context.Context) ([]record.Volume, error) {
	list, err := get[volumeList](ctx, c, "volumes", nil)
	return list.Volumes, err
}

// VolumeGroups lists the records of the volumes in a pool. fleet 1.0 has none.
func (c *Client) VolumeGroups(ctx context.Context) (record.VolumeGroups, error) {
	list, err := get[volumeList](ctx, c, "volumes", nil)
	return list.Groups, ignoreUnknownRoute(err)
}

// ForgetKept ends the record of kept data. Its machine then deletes it.
func (c *Client) ForgetKept(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, "volumes", url.Values{"kept": {name}}, nil, nil)
}

// RecoverVolume carries out a fail-over or a restore, and waits until the units work. Without Failover=, the caller
// must know that a lost source is off. The cluster goes on if ctx ends. The errors are those of Restart.
//
// It accepts all risks. A dry run returns them in Move.Risks. Recover of package deploy asks first.
func (c *Client) RecoverVolume(ctx context.Context, q record.Recovery, report func(step string)) (record.Move, error) {
	return c.move(ctx, moveRequest{Recovery: &q}, report)
}

// ForgetVolume ends the record that a machine has a volume. The data stays on its disk, and the users of the
// volume may start on any machine, without that data. It fails if a unit on that machine writes the volume.
func (c *Client) ForgetVolume(ctx context.Context, name, machineID string) error {
	return c.do(ctx, http.MethodDelete, "volumes", url.Values{"name": {name}, "machineID": {machineID}}, nil, nil)
}

type volumeMove struct {
	Name string `json:"name"`
	From string `json:"from"`
	To   string `json:"to"`
	// User is set in place of From for a volume without a record.
	User record.VolumeUser `json:"user,omitzero"`
}

// AcceptVolume declares the files of a machine to be the data of a volume. It copies and deletes nothing. If
// both machines are the same, the units start on all that it has, even on nothing; AcceptVolume of package deploy checks
// that first. A retry is safe.
func (c *Client) AcceptVolume(ctx context.Context, name, from, to string) error {
	return c.do(ctx, http.MethodPut, "volumes", nil, volumeMove{Name: name, From: from, To: to}, nil)
}

// AdoptVolume records that a machine has the data of a new volume, before the first unit writes it. That unit
// will run on this machine, and so will later users. A retry is safe.
func (c *Client) AdoptVolume(ctx context.Context, name, machineID string, user record.VolumeUser) error {
	return c.do(ctx, http.MethodPut, "volumes", nil, volumeMove{Name: name, To: machineID, User: user}, nil)
}

// MoveVolume stops the users of a volume, copies all their data from one machine ID to another, starts
// them there, and waits for the end. The cluster goes on if ctx ends, and a second call waits for the same
// move. The errors are those of Restart. After ErrMoveFailed, Volumes tells which machine has the data.
func (c *Client) MoveVolume(ctx context.Context, name, from, to string, report func(step string)) error {
	_, err := c.RunVolumeMove(ctx, name, from, to, report)
	return err
}

// RunVolumeMove is like MoveVolume, and also returns the record of the move as it has last seen it. A
// later move of the volume replaces the record, so its phase may be an early one. The result is the zero
// Move if nothing had to move, or if the record was replaced before the first look.
func (c *Client) RunVolumeMove(ctx context.Context, name, from, to string, report func(step string)) (record.Move, error) {
	m, err := c.move(ctx, moveRequest{Volume: &volumeMove{Name: name, From: from, To: to}}, report)
	if err != nil {
		return m, err
	}
	all, err := c.Volumes(ctx)
	if err == nil && !slices.ContainsFunc(all, func(v record.Volume) bool { return v.Name == name && v.Machine == to && !v.Forgotten }) {
		return m, moveError(fmt.Sprintf("volume %s is not on machine %s", name, c.MachineName(ctx, to)))
	}
	return m, err
}

// VolumeAdvice returns a sentence with the command that frees one of the units from its data on a
// machine. It returns "" if it finds no such data.
func (c *Client) VolumeAdvice(ctx context.Context, machineID string, units []string) string {
	all, _ := c.Volumes(ctx) // the advice only adds to another error
	for _, v := range all {
		if v.Machine == machineID && slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool { return !u.Free && slices.Contains(units, u.Unit) }) {
			return fmt.Sprintf("To move units with their data, run: fleetctl volume move %s MACHINE", v.Name)
		}
	}
	return ""
}

func (s *Server) listVolumes(w http.ResponseWriter, r *http.Request, _ string) error {
	all, err := s.reg.Volumes(r.Context())
	var names record.Names
	if err == nil && len(all) > 0 {
		names, err = s.reg.Names(r.Context())
	}
	for i, v := range all {
		all[i].Host = cmp.Or(names[v.Machine].Name, v.Host) // the machine may have a new name
	}
	groups, errGroups := s.reg.VolumeGroups(r.Context())
	return send(w, volumeList{all, groups}, cmp.Or(err, errGroups))
}

func (s *Server) forgetVolume(w http.ResponseWriter, r *http.Request, _ string) error {
	if name := r.URL.Query().Get("kept"); name != "" {
		return sendResult(w, http.StatusNoContent, s.record(r, s.reg.ForgetKept(r.Context(), name), "", "deleted the kept data "+name))
	}
	name, machine := r.URL.Query().Get("name"), r.URL.Query().Get("machineID")
	return sendResult(w, http.StatusNoContent, s.record(r, s.reg.ForgetVolume(r.Context(), name, machine), "", "forgotten the volume "+name+" on "+s.machineName(r, machine)))
}

func (s *Server) acceptVolume(w http.ResponseWriter, r *http.Request, _ string) error {
	var v volumeMove
	if err := readJSON(r, &v); err != nil {
		return err
	}
	if v.User.Unit != "" {
		err := s.reg.AdoptVolume(r.Context(), v.Name, v.To, v.User)
		return sendResult(w, http.StatusNoContent, s.record(r, err, "", "found the volume "+v.Name+" on "+s.machineName(r, v.To)))
	}
	return sendResult(w, http.StatusNoContent, s.record(r, s.reg.AcceptVolume(r.Context(), v.Name, v.From, v.To), "", "accepted the volume "+v.Name+" on "+s.machineName(r, cmp.Or(v.To, v.From))))
}
