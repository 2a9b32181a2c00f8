// Package doctor checks this machine and its connection to a cluster, for `fairlead cluster doctor`. Each
// check works without the others where it can, and none changes anything.
package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Status is the result of a check.
type Status string

const (
	OK      Status = "ok"
	Warning Status = "warning" // a feature is unavailable, or something will fail later
	Failed  Status = "failed"
	Skipped Status = "skipped" // the check does not apply, or depends on one that failed
)

// Finding is one result of a check.
type Finding struct {
	Check   string `json:"check"`
	Status  Status `json:"status"`
	Reason  string `json:"reason"`  // a stable CamelCase code
	Message string `json:"message"` // for display only
	Hint    string `json:"hint"`    // what to do; set for every warning and failure
}

// Config describes what to check.
type Config struct {
	// DataDirs lists this machine's data directories, which need not exist.
	DataDirs []string
	// Dial connects to the API as other commands do.
	Dial func(context.Context) (API, error)
	// APISelected reports whether a flag, a token or a context selects the API. Otherwise it is not
	// checked on a machine that has only the certificates of hosts, gateways and similar roles.
	APISelected bool
	// Control lists the control-plane addresses to test with those certificates.
	Control []string
}

// callTimeout limits each connection attempt and request.
const callTimeout = 8 * time.Second

// Run performs all checks.
func Run(ctx context.Context, cfg Config) []Finding {
	var r report
	m := inspectMachine(cfg.DataDirs...)
	if memberOnly := len(m.roles) > 0 && !m.runs("control") && !m.hasOperator(); memberOnly && !cfg.APISelected {
		r.skip("api", "NoCredential", "This machine has no credential for the API.",
			"To check the leader, the store, gateways and hosts, run this command where other commands work.")
		if len(cfg.Control) == 0 {
			r.skip("control", "AddressUnknown", "The connection to the control plane was not tested.",
				"Pass the same --control addresses as to this machine's processes.")
		}
	} else {
		checkCluster(ctx, &r, cfg.Dial)
	}
	checkControl(ctx, &r, m, cfg.Control)
	checkIdentities(&r, m, time.Now())
	for _, dir := range cfg.DataDirs {
		checkDataDir(&r, dir)
	}
	checkSystem(ctx, &r, m)
	return r
}

// AnyFailed reports whether a check has failed.
func AnyFailed(findings []Finding) bool {
	return slices.ContainsFunc(findings, func(f Finding) bool { return f.Status == Failed })
}

type report []Finding

func (r *report) add(status Status, check, reason, message, hint string) {
	*r = append(*r, Finding{Check: check, Status: status, Reason: reason, Message: sentence(message), Hint: sentence(hint)})
}

func (r *report) ok(check, reason, message string) { r.add(OK, check, reason, message, "") }
func (r *report) warn(check, reason, message, hint string) {
	r.add(Warning, check, reason, message, hint)
}

func (r *report) fail(check, reason, message, hint string) {
	r.add(Failed, check, reason, message, hint)
}

func (r *report) skip(check, reason, message, hint string) {
	r.add(Skipped, check, reason, message, hint)
}

// sentence gives the text of an error the form of the other messages.
func sentence(s string) string {
	if s == "" || strings.HasSuffix(s, ".") {
		return s
	}
	first, size := utf8.DecodeRuneInString(s)
	return string(unicode.ToUpper(first)) + s[size:] + "."
}

// listSome joins the first few items, to keep the output short in a large cluster.
func listSome(items []string) string {
	const limit = 5
	if len(items) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(items[:limit], ", "), len(items)-limit)
	}
	return strings.Join(items, ", ")
}
