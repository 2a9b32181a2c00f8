package alerting

import (
	"net/url"
	"strings"
)

// Discord accepts 6,000 characters in all the embeds of a message, and 256 in a title.
const (
	discordBatch                        = 3
	discordTitleLimit, discordTextLimit = 256, 1400
)

// discordEscapes covers the characters with which Discord writes formatting, links, mentions and emoji.
var discordEscapes = func() *strings.Replacer {
	var pairs []string
	for _, c := range "\\*_~`|<>#-[]()@:" {
		pairs = append(pairs, string(c), `\`+string(c))
	}
	return strings.NewReplacer(pairs...)
}()

var discordColors = map[tone]int{toneNeutral: 0x57606a, toneGood: 0x1a7f37, toneWarning: 0xbf8700, toneCritical: 0xcf222e}

// discordPayload is the body of a request that executes a webhook.
type discordPayload struct {
	Embeds          []discordEmbed `json:"embeds"`
	AllowedMentions struct {
		Parse []string `json:"parse"` // an empty list allows none
	} `json:"allowed_mentions"`
}

// discordEmbed has no URL, because Discord shows only the first of the embeds that have the same one.
type discordEmbed struct {
	Title       string `json:"title"`
	Description string `json:"description,omitempty"`
	Color       int    `json:"color"`
}

func newDiscordPayload(messages []message) discordPayload {
	var p discordPayload
	p.AllowedMentions.Parse = []string{}
	for _, m := range messages {
		text := fit(m.text, discordTextLimit, discordEscapes)
		if link := m.link(); link != "" {
			text += "\n[Runbook](" + link + ")"
		}
		p.Embeds = append(p.Embeds, discordEmbed{fit(m.title, discordTitleLimit, discordEscapes), text, discordColors[m.tone]})
	}
	return p
}

// awaitingConfirmation returns the URL of a webhook with the parameter without which Discord reports success for a
// message that it has not saved.
func awaitingConfirmation(webhook *url.URL) string {
	query := webhook.Query()
	query.Set("wait", "true")
	u := *webhook
	u.RawQuery = query.Encode()
	return u.String()
}
