package alerting

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// tone is the kind of news that a message brings.
type tone int

const (
	toneNeutral tone = iota
	toneGood
	toneWarning
	toneCritical
)

// message is a notification as people read it. Its title and text are plain, and may quote users and their programs.
type message struct {
	title   string // one line
	text    string
	runbook string // a URL, or empty
	tone    tone
}

func (n notification) message(region string, spec *pb.AlertReceiverSpec) message {
	subject := cmp.Or(n.Service, n.Details["host"], n.Details["gateway"], n.Details["job"], "cluster")
	if region != "" {
		subject += " in " + region
	}
	m := message{title: fmt.Sprintf("%s: %s", subject, n.Reason), text: n.WithOrigin().Message}
	since := n.Since.UTC().Format(time.DateTime) + " UTC"
	switch {
	case n.Is(condition.ReleaseFailed):
		m.tone = toneWarning
	case n.Severity() == condition.Info:
	case n.phase == phaseResolved:
		m.title, m.tone = "[resolved] "+m.title, toneGood
		m.text = fmt.Sprintf("It began at %s, and lasted %s. The alert was: %s", since, max(n.endsAt.Sub(n.Since), 0).Round(time.Second), m.text)
	default:
		m.title, m.tone, m.runbook = fmt.Sprintf("[%s] %s", n.Severity(), m.title), toneWarning, n.runbookURL(spec)
		m.text = strings.Join(append([]string{m.text, "Since " + since + "."}, n.History...), "\n")
		if n.Severity() == condition.Critical {
			m.tone = toneCritical
		}
	}
	m.title, m.text = strings.Join(strings.Fields(printable(m.title)), " "), printable(m.text)
	return m
}

// printable replaces the characters that could move a cursor, or reorder or hide text. It keeps newlines.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if r != '\n' && !unicode.IsGraphic(r) {
			return ' '
		}
		return r
	}, text)
}

// fit escapes text, and shortens the result to a number of bytes without splitting an escape. That also satisfies a limit on
// characters, however a service counts them.
func fit(text string, limit int, escape *strings.Replacer) string {
	const ellipsis = "…"
	if whole := escape.Replace(text); len(whole) <= limit {
		return whole
	}
	var out strings.Builder
	for _, r := range text {
		next := escape.Replace(string(r))
		if out.Len()+len(next)+len(ellipsis) > limit {
			break
		}
		out.WriteString(next)
	}
	return out.String() + ellipsis
}

// maxLinkBytes limits the address of the runbook in a chat message. A longer one is left out.
const maxLinkBytes = 300

// linkEscapes encodes the characters that would end a link in Slack or Discord.
var linkEscapes = strings.NewReplacer("<", "%3C", ">", "%3E", "|", "%7C", "(", "%28", ")", "%29", " ", "%20")

func (m message) link() string {
	if link := linkEscapes.Replace(m.runbook); len(link) <= maxLinkBytes {
		return link
	}
	return ""
}

// summarize returns one line for several messages. It has the title of the most urgent.
func summarize(messages []message) string {
	first := slices.MaxFunc(messages, func(a, b message) int { return cmp.Compare(a.tone, b.tone) })
	if len(messages) == 1 {
		return first.title
	}
	return fmt.Sprintf("%s, and %d more", first.title, len(messages)-1)
}
