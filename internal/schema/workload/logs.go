package workload

import (
	"regexp"
	"regexp/syntax"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// LogQuery selects instance logs.
type LogQuery struct {
	Service  string
	Instance string // empty means every instance of the service
	Tail     int    // lines per instance; zero means 100
	Follow   bool
	Revision string // empty means every revision
	// RevisionUIDs selects the revisions whose ended instances are included.
	RevisionUIDs []string
	// WorkloadUID adds, to a query that [LogQuery.ReadsHistory], the revisions that the store no longer has.
	WorkloadUID string
	Since       time.Time // zero means no limit
	Grep        string    // see [CompileLogPattern]; empty selects all lines
	Previous    bool      // only instances that failed
	// Hosts lists the hosts that may have logs. They are reported if they are skipped.
	Hosts []string
	Task  *int32 // the index of a job's task; nil means all
}

// Searches reports whether q selects lines by their time or text.
func (q LogQuery) Searches() bool { return !q.Since.IsZero() || q.Grep != "" }

// ReadsHistory reports whether q concerns all instances that a workload has had, and not just its latest ones.
func (q LogQuery) ReadsHistory() bool { return q.Searches() || q.Revision != "" || q.Instance != "" }

// LogLine is one line of an instance's output.
type LogLine struct {
	Instance, Revision, Text string
	Time                     time.Time // by the host's clock
	Task, Attempt            int       // for a job
}

// LogBatch is a part of the response to a [LogQuery].
type LogBatch struct {
	Lines        []LogLine
	SkippedHosts []string // hosts whose lines are missing or incomplete
}

// These limit the work that a pattern causes for each byte of a log.
const (
	maxLogPatternBytes = 1024
	maxLogPatternSteps = 2000 // after repetitions are expanded
)

// CompileLogPattern compiles a regular expression in RE2 syntax, or returns a [naming.InputError].
func CompileLogPattern(pattern string) (*regexp.Regexp, error) {
	if len(pattern) > maxLogPatternBytes {
		return nil, naming.Invalidf("use a shorter one", "the pattern has %d bytes, and the limit is %d", len(pattern), maxLogPatternBytes)
	}
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, naming.Invalidf(`use RE2 syntax, and put \ before punctuation that stands for itself`, "invalid pattern: %v", err)
	}
	if program, err := syntax.Compile(parsed.Simplify()); err != nil || len(program.Inst) > maxLogPatternSteps {
		return nil, naming.Invalidf("use smaller counts, or + or *", "the pattern is too complex: it expands to more than %d steps", maxLogPatternSteps)
	}
	return regexp.Compile(pattern)
}
