//go:build unix

package alert_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
)

// chat imitates the webhook of a service as its manual describes it. It returns what the people in the channel see.
type chat func(w http.ResponseWriter, r *http.Request, body []byte) (shown string)

func slack(w http.ResponseWriter, _ *http.Request, body []byte) string {
	var m struct{ Text string }
	if json.Unmarshal(body, &m) != nil || m.Text == "" {
		http.Error(w, "no_text", http.StatusBadRequest)
	}
	return strings.NewReplacer("<!channel>", "PING", "&lt;", "<", "&gt;", ">", "&amp;", "&").Replace(m.Text)
}

func discord(w http.ResponseWriter, _ *http.Request, body []byte) string {
	var m struct {
		Content  string
		Mentions *struct{ Parse []string } `json:"allowed_mentions"`
	}
	if json.Unmarshal(body, &m) != nil || m.Content == "" || len(m.Content) > 2000 {
		http.Error(w, `{"message": "Cannot send an empty message", "code": 50006}`, http.StatusBadRequest)
		return ""
	}
	w.WriteHeader(http.StatusNoContent)
	if m.Mentions == nil {
		return strings.ReplaceAll(m.Content, "@all", "PING")
	}
	return m.Content
}

// teams accepts each request, and fails afterwards.
func teams(w http.ResponseWriter, _ *http.Request, body []byte) string {
	var m struct {
		Type        string
		Attachments []struct {
			ContentType string
			Content     struct {
				Type string
				Body []struct{ Inlines []struct{ Text string } }
			}
		}
	}
	w.WriteHeader(http.StatusAccepted)
	if json.Unmarshal(body, &m) != nil || m.Type != "message" || len(m.Attachments) == 0 {
		return ""
	}
	var lines []string
	if card := m.Attachments[0]; card.ContentType == "application/vnd.microsoft.card.adaptive" && card.Content.Type == "AdaptiveCard" {
		for _, block := range card.Content.Body {
			lines = append(lines, block.Inlines[0].Text)
		}
	}
	return strings.Join(lines, "\n")
}

func googleChat(w http.ResponseWriter, _ *http.Request, body []byte) string {
	var m struct{ Text string }
	decoder := json.NewDecoder(strings.NewReader(string(body)))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&m); err != nil {
		http.Error(w, `{"error": {"code": 400, "message": "Invalid JSON payload received. Unknown name"}}`, http.StatusBadRequest)
		return ""
	}
	return strings.ReplaceAll(m.Text, "<users/all>", "PING")
}

func mattermost(w http.ResponseWriter, r *http.Request, body []byte) string {
	return strings.ReplaceAll(slack(w, r, body), "@all", "PING")
}

func ntfy(_ http.ResponseWriter, r *http.Request, body []byte) string {
	var m struct{ Text string }
	hasTemplate := r.Header.Get("X-Template") == "yes" && r.Header.Get("X-Message") == "{{.text}}" || r.URL.RawQuery == "tpl=yes&m={{.text}}"
	if hasTemplate && json.Unmarshal(body, &m) == nil {
		return m.Text
	}
	return string(body)
}

// oneServer is a network in which each name leads to the same server.
type oneServer string

func (oneServer) Listen(string, string) (net.Listener, error) { return nil, errors.ErrUnsupported }

func (s oneServer) Dial(ctx context.Context, _, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", string(s))
}

// sendTo returns what a chat shows after a message.
func sendTo(t *testing.T, service chat, url string, m alert.Message) (string, error) {
	shown := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a cut body is no JSON
		shown <- service(w, r, body)
	}))
	defer server.Close()
	err := alert.Receiver{URL: url}.Send(sockets.WithNetwork(t.Context(), oneServer(server.Listener.Addr().String())), m)
	server.Close()
	close(shown)
	return strings.ReplaceAll(<-shown, "\u200b", ""), err
}

func TestTheWebhookOfEachChatWorksAsPasted(t *testing.T) {
	m := alert.NewMessage(alert.StatusProblem, record.Finding{Text: "m2 is down"}, record.Finding{Text: `"<!channel> <users/all> @all" & more`})
	for url, service := range map[string]chat{
		"hooks.slack.com/services/T0/B0/secret":                                        slack,
		"discord.com/api/webhooks/123/secret":                                          discord,
		"discordapp.com/api/webhooks/123/secret?thread_id=4":                           discord,
		"prod-1.westus.logic.azure.com:443/workflows/a/triggers/manual/paths/invoke":   teams,
		"a.b.environment.api.powerplatform.com:443/powerautomate/automations/direct/a": teams,
		"chat.googleapis.com/v1/spaces/a/messages?key=b&token=c":                       googleChat,
		"chat.example.com/hooks/abcdefghijklmnopqrstuvwxy1":                            mattermost,
		"ntfy.sh/topic":                     ntfy,
		"ntfy.sh/topic?tpl=yes&m={{.text}}": ntfy,
		"push.example.com/topic":            ntfy,
	} {
		if got, err := sendTo(t, service, "http://"+url, m); got != m.Text || err != nil {
			t.Errorf("%s shows %q after %v, want %q", url, got, err, m.Text)
		}
	}
}

func TestAnErrorHasTheReasonOfTheReceiverAndNoSecret(t *testing.T) {
	m := alert.NewMessage(alert.StatusTest, record.Finding{Text: "a test"})
	quote := func(w http.ResponseWriter, r *http.Request, _ []byte) string {
		http.Error(w, "Cannot POST\n\x1b"+r.RequestURI, http.StatusNotFound)
		return ""
	}
	for want, service := range map[string]chat{
		`webhook failed: status 400: {"message": "Cannot send an empty message", "code": 50006}`: discord,
		"webhook failed: status 404: Cannot POST  /in/...?key=...":                               quote,
	} {
		if _, err := sendTo(t, service, "http://example.com/in/hunter2?key=swordfish", m); fmt.Sprint(err) != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
