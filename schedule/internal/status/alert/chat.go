package alert

import (
	"encoding/json"
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// This file has the bodies that the webhooks of chats ask for. A message can quote the output of a unit, so no body lets
// its text mention a person.

// payload is the request for a webhook.
type payload struct {
	header http.Header
	body   []byte
}

// zeroWidthSpace breaks a mention, and cannot be seen.
const zeroWidthSpace = "\u200b"

var (
	discordHost    = regexp.MustCompile(`(^|\.)discord(app)?\.com$`)
	discordPath    = regexp.MustCompile(`/webhooks/\d+/[^/]+/?$`) // with /slack at its end, it takes the format of Slack
	teamsHost      = regexp.MustCompile(`\.(logic\.azure\.(com|us|cn)|api\.powerplatform\.com|webhook\.office\.com)$`)
	mattermostPath = regexp.MustCompile(`/hooks/[a-z0-9]{26}$`)
	slackEscapes   = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")
)

// payloadFor tells the chat by the URL of its webhook. Each other receiver gets the Message.
func payloadFor(u *url.URL, m Message) payload {
	query := u.Query()
	hasTemplate := query.Has("tpl") || query.Has("template")
	switch host := strings.ToLower(u.Hostname()); {
	case host == "hooks.slack.com", host == "hooks.slack-gov.com":
		m.Text = slackEscapes.Replace(m.Text)
	case discordHost.MatchString(host) && discordPath.MatchString(u.Path):
		return jsonPayload(map[string]any{"content": m.Text, "allowed_mentions": map[string][]string{"parse": {}}})
	case teamsHost.MatchString(host):
		return jsonPayload(teamsMessage{m, "message", []map[string]any{cardOf(m.Text)}})
	case host == "chat.googleapis.com": // it refuses each unknown field
		return jsonPayload(map[string]string{"text": strings.ReplaceAll(m.Text, "<", "<"+zeroWidthSpace)})
	case mattermostPath.MatchString(u.Path):
		m.Text = strings.NewReplacer("@", "@"+zeroWidthSpace, "<", "<"+zeroWidthSpace).Replace(m.Text)
	case hasTemplate: // the user tells ntfy what to show
	case strings.HasPrefix(host, "ntfy."):
		return payload{http.Header{"Content-Type": {"text/plain; charset=utf-8"}}, []byte(m.Text)}
	default: // it may be ntfy under another name, and others ignore these headers
		p := jsonPayload(m)
		p.header.Set("X-Template", "yes")
		p.header.Set("X-Message", "{{.text}}")
		return p
	}
	return jsonPayload(m)
}

func jsonPayload[T any](value T) payload {
	body, _ := json.Marshal(value) // cannot fail
	return payload{http.Header{"Content-Type": {"application/json"}}, body}
}

// teamsMessage keeps the fields of the Message, because the same hosts serve workflows that users have written.
type teamsMessage struct {
	Message
	Type        string           `json:"type"`
	Attachments []map[string]any `json:"attachments"`
}

// cardOf returns an Adaptive Card. A TextRun knows no Markdown.
func cardOf(text string) map[string]any {
	var blocks []map[string]any
	for line := range strings.SplitSeq(text, "\n") {
		blocks = append(blocks, map[string]any{"type": "RichTextBlock", "inlines": []map[string]string{{"type": "TextRun", "text": line}}})
	}
	return map[string]any{
		"contentType": "application/vnd.microsoft.card.adaptive",
		"content":     map[string]any{"type": "AdaptiveCard", "version": "1.2", "body": blocks},
	}
}
