package dbusconn_test

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/godbus/dbus/v5"

	"github.com/strakeproject/strake/internal/host/dbusconn"
)

// open connects to a bus that sends the lines of a handshake, answers one call, and then only reads.
func open(t *testing.T, handshake ...string) (*dbus.Conn, error) {
	client, server := net.Pipe()
	go func() {
		in := bufio.NewReader(server)
		for _, line := range handshake {
			_, _ = in.ReadString('\n')
			_, _ = io.WriteString(server, line+"\r\n")
		}
		_, _ = in.ReadString('\n')
		if call, err := dbus.DecodeMessage(in); err == nil {
			reply := dbus.Message{Type: dbus.TypeMethodReply, Headers: map[dbus.HeaderField]dbus.Variant{dbus.FieldReplySerial: dbus.MakeVariant(call.Serial())}}
			_ = reply.EncodeTo(server, binary.LittleEndian)
		}
		_, _ = io.Copy(io.Discard, in)
	}()
	return dbusconn.Open(t.Context(), time.Minute, func(options ...dbus.ConnOption) (*dbus.Conn, error) {
		conn, err := dbus.NewConn(client, options...)
		if err != nil {
			return nil, err
		}
		return conn, conn.Auth([]dbus.Auth{dbus.AuthExternal("0")})
	})
}

func TestOnlyAMissingAnswerClosesTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if _, err := open(t); err == nil {
			t.Error("got a connection without a handshake")
		}
		conn, err := open(t, "REJECTED EXTERNAL", "OK 1234")
		if err != nil {
			t.Fatal(err)
		}
		if err := conn.BusObject().Call("a.b.First", 0).Err; err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		begin := time.Now()
		if err := conn.BusObject().Call("a.b.Second", 0).Err; err == nil || time.Since(begin) != time.Minute {
			t.Errorf("got %v after %v, want an error after a minute", err, time.Since(begin))
		}
	})
}
