package api_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

const requestsToTheStore = `GET units
GET units/a.service
PUT units/a.service {"desiredState":"launched"}
DELETE units/a.service
GET units/a.service/explain
GET units/a.service/journal
GET units/a.service/rollout
POST units/a.service/rollout
POST units/a.service/start
GET status
GET volumes
DELETE volumes?name=data&machineID=m1
PUT hold {"units":["a.service"]}
DELETE hold {"units":["a.service"]}
GET rollouts
GET state
GET state/a.service
GET machines
PATCH machines [{"op":"add","path":"/m1/metadata/a","value":"b"}]
GET machines/m1/state
PUT machines/m1/state {"state":"cordoned"}
GET rebalance
POST rebalance {"goal":"level"}
GET secrets
PUT secrets/a {"value":"YQ=="}
DELETE secrets/a`

func TestAllRoutesAnswer503WithoutTheStore(t *testing.T) {
	answer := func(status int, body string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, status) }
	}
	for name, handler := range map[string]http.HandlerFunc{
		"refuses connections": nil,
		"drops connections":   func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"hangs": func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		},
		"has no quorum":     answer(500, `{"errorCode":300,"message":"Raft Internal Error"}`),
		"elects a leader":   answer(500, `{"errorCode":301,"message":"During Leader Election"}`),
		"is behind a proxy": answer(502, `{"message":"no endpoint responds"}`),
	} {
		t.Run(name, func(t *testing.T) {
			etcd := httptest.NewServer(handler)
			defer etcd.Close()
			url := etcd.URL
			if handler == nil {
				url = "http://" + porttest.Addr(t)
			}
			store, err := client.New(client.Config{Endpoints: []string{url}})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			reg := recordstore.New(store, recordstore.Config{Timeout: 30 * time.Millisecond, SecretKey: strings.Repeat("k", 32)})
			s := newServer(t, reg, api.ServerConfig{Journal: new(api.Client)})
			for line := range strings.SplitSeq(requestsToTheStore, "\n") {
				words := append(strings.Fields(line), "")
				r, w := httptest.NewRequest(words[0], "/fleet/v1/"+words[1], strings.NewReader(words[2])), httptest.NewRecorder()
				r.Header.Set("Content-Type", "application/json")
				s.ServeHTTP(w, r)
				const want = `503 {"error":{"code":503,"message":"fleet server unable to communicate with etcd"}}`
				if got := fmt.Sprint(w.Code, w.Body); got != want {
					t.Errorf("%s: got %s, want %s", line, got, want)
				}
			}
		})
	}
}

func TestTheReasonOfAnOutageIsSentOnlyIfExposed(t *testing.T) {
	for _, expose := range []bool{false, true} {
		store := memory.New()
		c := connect(t, recordstore.New(store, recordstore.Config{}), api.ServerConfig{ExposeErrors: expose})
		store.Close()
		_, err := c.Units(t.Context())
		reason, ok := strings.CutPrefix(flagtext.Of(err), "googleapi: Error 503: fleet server unable to communicate with etcd")
		if !ok || (reason != "") != expose {
			t.Errorf("exposed: %v: got error %v, want status 503 with a reason only if exposed", expose, err)
		}
	}
}
