package alerting

import "strings"

const (
	// Slack accepts 50 blocks in a message, of which a notification takes up to three.
	slackBatch                       = 10
	slackHeaderLimit, slackTextLimit = 150, 3000
)

// slackEscapes covers the characters with which Slack writes mentions and links.
var slackEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

// slackPayload is the body of a request to an incoming webhook.
type slackPayload struct {
	Text        string       `json:"text"` // for push notifications
	Mrkdwn      bool         `json:"mrkdwn"`
	UnfurlLinks bool         `json:"unfurl_links"`
	Blocks      []slackBlock `json:"blocks"`
}

type slackBlock struct {
	Type     string      `json:"type"`
	Text     slackText   `json:"text,omitzero"`
	Elements []slackText `json:"elements,omitempty"`
}

type slackText struct {
	Type     string `json:"type"`
	Text     string `json:"text"`
	Emoji    *bool  `json:"emoji,omitempty"`    // only for plain_text
	Verbatim bool   `json:"verbatim,omitempty"` // only for mrkdwn
}

func newSlackPayload(messages []message) slackPayload {
	plain := func(text string, limit int) slackText {
		return slackText{Type: "plain_text", Text: fit(text, limit, slackEscapes), Emoji: new(false)}
	}
	p := slackPayload{Text: fit(summarize(messages), slackTextLimit, slackEscapes)}
	for _, m := range messages {
		p.Blocks = append(p.Blocks, slackBlock{Type: "header", Text: plain(m.title, slackHeaderLimit)})
		if m.text != "" {
			p.Blocks = append(p.Blocks, slackBlock{Type: "section", Text: plain(m.text, slackTextLimit)})
		}
		if link := m.link(); link != "" {
			runbook := slackText{Type: "mrkdwn", Text: "<" + slackEscapes.Replace(link) + "|Runbook>", Verbatim: true}
			p.Blocks = append(p.Blocks, slackBlock{Type: "context", Elements: []slackText{runbook}})
		}
	}
	return p
}
