package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"sigs.k8s.io/yaml"

	"github.com/fairlead-platform/fairlead/internal/base/safetext"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// printer writes command output in the format selected by --output.
type printer struct {
	io.Writer
	format   string // table, json or yaml
	terminal bool
	color    bool
	started  bool // a JSON or YAML document has been written
}

func newPrinter(env Env, format string) *printer {
	terminal := isTerminal(env.Stdout)
	return &printer{Writer: env.Stdout, format: format, terminal: terminal, color: terminal && env.Getenv("NO_COLOR") == "" && env.Getenv("TERM") != "dumb"}
}

// isTable reports whether the output is human-readable text, rather than JSON or YAML.
func (p *printer) isTable() bool { return p.format == "table" }

// printProto writes m as JSON or YAML, including unset fields.
func (p *printer) printProto(m proto.Message) error {
	raw, err := protojson.MarshalOptions{EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return fmt.Errorf("cannot encode the output: %w", err)
	}
	return p.printValue(json.RawMessage(raw)) // this also replaces protojson's random whitespace
}

// printValue writes v as one document in a stream of JSON or YAML.
func (p *printer) printValue(v any) error {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	err := encoder.Encode(v)
	text := safetext.JSON(out.Bytes())
	if err == nil && p.format == "yaml" {
		if text, err = jsonToYAML(text); p.started {
			text = append([]byte("---\n"), text...)
		}
	}
	if err != nil {
		return fmt.Errorf("cannot encode the output: %w", err)
	}
	p.started = true
	_, err = p.Write(text)
	return err
}

// jsonToYAML converts a document. Unsafe characters, which the YAML packages would leave raw, become escapes.
func jsonToYAML(text []byte) ([]byte, error) {
	plain, err := yaml.JSONToYAML(text)
	if err != nil || sanitize(string(plain)) == string(plain) {
		return plain, err
	}
	return manifest.QuoteUnsafe(plain)
}

// printValueOrLine writes v if the output is JSON or YAML, and otherwise a line of text.
func (p *printer) printValueOrLine(v any, format string, args ...any) error {
	if !p.isTable() {
		return p.printValue(v)
	}
	p.line(format, args...)
	return nil
}

// withPrinter adapts a function that prints a message for [printMessage].
func withPrinter[M any](p *printer, render func(*printer, M)) func(M) {
	return func(m M) { render(p, m) }
}

// printTable writes aligned rows under heading, a space-separated list of column names.
func (p *printer) printTable(heading string, rows [][]string) {
	w := tabwriter.NewWriter(p, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(strings.Fields(heading), "\t"))
	for _, r := range rows {
		cells := wire.MapSlice(r, func(cell string) string { return p.escape(cell, safetext.Line) })
		fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	_ = w.Flush() // nowhere to report a write error
}

// printRows writes a table with one row for each item.
func printRows[T any](p *printer, heading string, items []T, row func(T) []string) {
	rows := make([][]string, len(items))
	for i, item := range items {
		rows[i] = row(item)
	}
	p.printTable(heading, rows)
}

// printList is like printRows, but prints the line ifEmpty, or nothing if that is "", in place of an
// empty table.
func printList[T any](p *printer, heading, ifEmpty string, items []T, row func(T) []string) {
	if len(items) > 0 {
		printRows(p, heading, items, row)
	} else {
		printIfSet(p, "%s", ifEmpty)
	}
}

// line prints formatted text followed by a newline.
func (p *printer) line(format string, args ...any) {
	fmt.Fprintln(p, p.escape(fmt.Sprintf(format, args...), sanitize))
}

// field prints a named value, unless it is empty.
func (p *printer) field(name, value string) {
	if value != "" {
		p.line("%-14s %s", name, p.escape(value, safetext.Line))
	}
}

// formatIfSet formats a value, or returns "" if it is empty or not positive.
func formatIfSet[T cmp.Ordered](format string, value T) string {
	if value <= *new(T) {
		return ""
	}
	return fmt.Sprintf(format, value)
}

// printIfSet prints a line with a value, unless that is empty or not positive.
func printIfSet[T cmp.Ordered](p *printer, format string, value T) {
	fmt.Fprint(p, p.escape(formatIfSet(format+"\n", value), sanitize))
}

// printMessages prints a line with each item's message, after a prefix.
func printMessages[M interface{ GetMessage() string }](p *printer, prefix string, items []M) {
	for _, item := range items {
		p.line("%s%s", prefix, item.GetMessage())
	}
}

// ANSI codes for terminal colors and styles.
const (
	green = "32"
	red   = "31"
	faint = "2"
	bold  = "1"
)

func (p *printer) colorize(color, text string) string {
	if !p.color || text == "" {
		return text
	}
	return "\x1b[" + color + "m" + text + "\x1b[0m"
}

// formatDuration formats d for display, such as "12 ms", "3.4 s" or "2 m 5 s".
func formatDuration(d time.Duration) string {
	switch {
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case d < time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	case d < time.Hour:
		return fmt.Sprintf("%d m %d s", int(d.Minutes()), int(d.Seconds())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h %d m", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%d days", int(d.Hours()/24))
}

func durationText(d *durationpb.Duration) string {
	if d == nil {
		return "-"
	}
	return formatDuration(d.AsDuration())
}

// lastSeenText formats the time since a peer's last message, which is zero if this leader has none.
func lastSeenText(connected bool, age *durationpb.Duration) string {
	if !connected && age.AsDuration() == 0 {
		return "unknown"
	}
	return durationText(age)
}

func formatTime(t *timestamppb.Timestamp) string {
	if t == nil {
		return "-"
	}
	return t.AsTime().Local().Format("2006-01-02 15:04:05")
}

func orDash(s string) string { return cmp.Or(s, "-") }

func (p *printer) yesOrRedNo(yes bool) string {
	if yes {
		return "yes"
	}
	return p.colorize(red, "no")
}

func yesNo(yes bool) string {
	if yes {
		return "yes"
	}
	return "no"
}

// formatBytes formats a size in KiB, MiB or GiB, or returns "-" if it is unknown.
func formatBytes(bytes int64) string {
	switch {
	case bytes <= 0:
		return "-"
	case bytes < 1<<20:
		return fmt.Sprintf("%d KiB", (bytes+1023)>>10)
	case bytes < 10<<30:
		return fmt.Sprintf("%d MiB", bytes>>20)
	}
	return fmt.Sprintf("%d GiB", bytes>>30)
}

func formatTimeToMinute(t *timestamppb.Timestamp) string {
	if t == nil {
		return "-"
	}
	return t.AsTime().Local().Format("2006-01-02 15:04")
}

// formatPercent formats a fraction between 0 and 1 as a percentage.
func formatPercent(x float64) string { return fmt.Sprintf("%.3g%%", 100*x) }

// shortDuration formats d as flags and manifests accept it, such as 2m.
func shortDuration(d time.Duration) string { return manifest.FormatDuration(d) }

// countText returns text such as "1 task" or "2 tasks".
func countText[N int | int32](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}
