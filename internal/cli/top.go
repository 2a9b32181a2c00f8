package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/term"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// requestFilterFlags are the flags that top and tap share.
type requestFilterFlags struct {
	Status   []string `placeholder:"STATUS" help:"Show only these statuses, such as 404, 5xx or NotFound. With 'failed', show the requests that failed or were rescued."`
	Method   string   `placeholder:"METHOD" help:"Show only this HTTP method."`
	Path     string   `placeholder:"PATH" help:"Show only this path or pattern, and those below it."`
	Revision string   `placeholder:"REV" help:"Show only this revision, by its full name."`
	Caller   string   `placeholder:"NAME" help:"Show only the requests from this workload or gateway."`
}

func (f requestFilterFlags) proto() *fairleadv1.RequestFilter {
	return &fairleadv1.RequestFilter{Statuses: f.Status, Method: f.Method, Path: f.Path, Revision: f.Revision, Caller: f.Caller}
}

type topCmd struct {
	Name string `arg:"" noun:"service" help:"Name of a service."`

	requestFilterFlags
	Once  bool      `help:"Print once and exit, as when the output is not a terminal."`
	Since sinceFlag `placeholder:"TIME" help:"List the changes and the failing paths since this time instead, up to 7d ago: a duration such as 12h, or an RFC 3339 time."`
}

const (
	topInterval = 2 * time.Second
	clearScreen = "\x1b[H\x1b[2J"
)

func (cmd *topCmd) Run(c *invocation, cl *client) error {
	if cmd.Since.set {
		return cmd.printHistory(c, cl)
	}
	req := &fairleadv1.GetRequestSummaryRequest{Service: cmd.Name, Filter: cmd.proto()}
	if cmd.Once || !c.out.terminal || !c.out.isTable() {
		return callAndPrint(c, cl.requests.GetRequestSummary, req, func(m *fairleadv1.GetRequestSummaryResponse) {
			printRequestSummary(c.out, cmd.Name, m, 0)
		})
	}
	for shown := false; ; shown = true {
		m, err := cl.requests.GetRequestSummary(c.ctx, req)
		switch {
		case c.ctx.Err() != nil: // Ctrl-C is the normal way to stop
			return nil
		case err == nil:
			writeControl(c.out.Writer, clearScreen)
			sanitizeFields(m)
			printRequestSummary(c.out, cmd.Name, m, screenHeight(c.out))
		case shown && isRetryable(err): // old figures must not pass for current ones
			writeControl(c.out.Writer, clearScreen)
			c.out.line("%s: %v; retrying", cmd.Name, apiError(err))
		default:
			return apiError(err)
		}
		if !retry.Sleep(c.ctx, topInterval) {
			return nil
		}
	}
}

// screenHeight returns the terminal's lines, or zero if that is unknown.
func screenHeight(p *printer) int {
	f, ok := unprotected(p.Writer).(interface{ Fd() uintptr })
	if !ok {
		return 0
	}
	_, height, _ := term.GetSize(int(f.Fd())) // zero after an error
	return height
}

// printRequestSummary omits rows as necessary to fit into height lines, unless that is zero.
func printRequestSummary(p *printer, service string, m *fairleadv1.GetRequestSummaryResponse, height int) {
	paths, callers, failures := len(m.GetPaths()), len(m.GetCallers()), min(len(m.GetFailures()), 10)
	if height > 0 {
		const otherLines = 12 // the headline, and what surrounds three tables
		rows := max(height-otherLines, 3)
		callers, failures = min(callers, max(rows/4, 1)), min(failures, max(rows/4, 1))
		paths = min(paths, rows-callers-failures)
	}
	window, total := m.GetWindow().AsDuration().Round(time.Second), m.GetTotal()
	if total.GetRequests() == 0 {
		p.line("%s: no such request ended at a gateway or node proxy in the last %d s", service, window/time.Second)
	} else {
		p.line("%s: %d requests ended in the last %d s, %s failed%s", service, total.GetRequests(), window/time.Second, errorShare(total),
			formatIfSet(", %d rescued", total.GetRescued()))
	}
	const columns = " REQUESTS/S ERRORS P50 P99 STATUSES"
	printFirstRows(p, "PATH"+columns, m.GetPaths(), paths, func(g *fairleadv1.RequestGroup) []string {
		return requestGroupRow(pathText(g.GetMethod(), g.GetPattern()), g)
	})
	printFirstRows(p, "CALLER"+columns, m.GetCallers(), callers, func(g *fairleadv1.RequestGroup) []string {
		return requestGroupRow(cmp.Or(g.GetCaller(), "(other callers)"), g)
	})
	printFirstRows(p, "FAILED-AT PATH RESULT DURATION REVISION REQUEST-ID", m.GetFailures(), failures, func(r *fairleadv1.SampledRequest) []string {
		return []string{
			formatTime(r.GetAt()), pathText(r.GetMethod(), r.GetPattern()), resultText(r), latencyText(r.GetDuration()),
			orDash(r.GetRevision()), orDash(r.GetRequestId()),
		}
	})
}

// printFirstRows prints an empty line and a table of up to n items, and says how many it has left out.
func printFirstRows[T any](p *printer, heading string, items []T, n int, row func(T) []string) {
	if len(items) == 0 {
		return
	}
	p.line("")
	printRows(p, heading, items[:n], row)
	printIfSet(p, "and %d more; use -o json to see all", len(items)-n)
}

func requestGroupRow(name string, g *fairleadv1.RequestGroup) []string {
	const maxStatuses = 4
	var statuses []string
	for _, s := range g.GetStatuses()[:min(len(g.GetStatuses()), maxStatuses)] {
		statuses = append(statuses, fmt.Sprintf("%s:%d", s.GetStatus(), s.GetRequests()))
	}
	text := strings.Join(statuses, " ") + formatIfSet(" and %d more", len(g.GetStatuses())-maxStatuses) + formatIfSet(", %d rescued", g.GetRescued())
	rates := g.GetRates()
	return []string{name, fmt.Sprintf("%.2f", rates.GetRequestsPerSecond()), errorShare(g), latencyText(rates.GetP50()), latencyText(rates.GetP99()), text}
}

func errorShare(g *fairleadv1.RequestGroup) string {
	return formatPercent(float64(g.GetFailed()) / float64(max(g.GetRequests(), 1)))
}

func pathText(method, pattern string) string {
	if pattern == "" {
		return "(other paths)"
	}
	return method + " " + pattern
}

// resultText returns a request's status, and why it has that.
func resultText(r *fairleadv1.SampledRequest) string {
	return r.GetStatus() + formatIfSet(" (%s)", r.GetReason()) + formatIfSet(" (rescued from %s)", r.GetRescuedFrom())
}

// latencyText is like durationText, with tenths of a millisecond for short durations.
func latencyText(d *durationpb.Duration) string {
	if d != nil && d.AsDuration() < 10*time.Millisecond {
		return fmt.Sprintf("%.1f ms", d.AsDuration().Seconds()*1000)
	}
	return durationText(d)
}

func (cmd *topCmd) printHistory(c *invocation, cl *client) error {
	onlyFailed := len(cmd.Status) == 0 || slices.Equal(cmd.Status, []string{"failed"}) // the history has no others
	if !onlyFailed || cmd.Method+cmd.Path+cmd.Caller != "" {
		return errcode.New(errcode.Invalid, "remove the other filters", "only --revision can be combined with --since")
	}
	req := &fairleadv1.GetServiceTimelineRequest{
		Service: cmd.Name, Revision: cmd.Revision,
		Range: &fairleadv1.TimelineRange{Length: durationpb.New(max(cmd.Since.period(time.Now()), time.Minute))},
	}
	return callAndPrint(c, cl.timelines.GetServiceTimeline, req, func(m *fairleadv1.GetServiceTimelineResponse) {
		printServiceHistory(c.out, cmd.Name, m)
	})
}

func printServiceHistory(p *printer, service string, m *fairleadv1.GetServiceTimelineResponse) {
	timeline := m.GetTimeline()
	switch start := formatTimeToMinute(timeline.GetStart()); {
	case len(timeline.GetPoints()) == 0:
		p.line("%s: nothing was recorded under this name since %s", service, start)
	case len(m.GetFailures()) == 0:
		p.line("%s: gateways and node proxies reported no failed request since %s", service, start)
	default:
		p.line("%s: failed requests since %s", service, start)
	}
	if timeline.GetIncomplete() {
		p.line("Some of this period is missing: no server was running, or its history is not stored or cannot be read.")
	}
	failures, changes := m.GetFailures(), m.GetChanges()
	printFirstRows(p, "PATH RESULT REVISION REQUESTS FROM LATEST REQUEST-ID", failures, len(failures), func(f *fairleadv1.FailingPath) []string {
		r := f.GetExample()
		return []string{
			pathText(r.GetMethod(), r.GetPattern()), resultText(r), orDash(r.GetRevision()), fmt.Sprint(f.GetRequests()),
			formatTimeToMinute(f.GetSince()), formatTime(r.GetAt()), orDash(r.GetRequestId()),
		}
	})
	printFirstRows(p, "CHANGED-AT CHANGE REVISION BY STATE", changes, len(changes), func(c *fairleadv1.ServiceChange) []string {
		return []string{formatTime(c.GetAt()), c.GetKind(), orDash(c.GetRevision()), orDash(c.GetBy()), c.GetState() + formatIfSet(": %s", c.GetReason())}
	})
}
