package eligibility

import (
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

var update = flag.Bool("update", false, "rewrite the expected output in testdata")

// TestAdvance_Scripts runs testdata/*.txt. Each input line is either "contract
// KEY=VALUE..." or "FROM[-TO][/EVERY] COMMAND", with times in seconds. Other seconds have no
// evidence.
func TestAdvance_Scripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			a, err := txtar.ParseFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if len(a.Files) != 2 {
				t.Fatalf("script has %d sections, want input and output", len(a.Files))
			}
			s := parseScript(t, string(a.Files[0].Data))
			got := s.run()
			if sparse := s.runSparse(); sparse != got {
				t.Errorf("evaluating only when due gives:\n%s\nevaluating every tick gives:\n%s", sparse, got)
			}
			if *update {
				a.Files[1].Data = []byte(got)
				if err := os.WriteFile(file, txtar.Format(a), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			if want := string(a.Files[1].Data); got != want {
				t.Errorf("got:\n%s\nwant:\n%s", got, want)
			}
		})
	}
}

type script struct {
	contract  Contract
	ticks     map[int64]*Evidence      // this and the other maps are keyed by tick
	facts     map[int64]ForcedEjection // in effect until the next entry
	explain   map[int64]bool
	newLeader map[int64]bool
	lost      map[int64]bool // ticks that are skipped
	end       int64
}

func parseScript(t *testing.T, text string) *script {
	s := &script{contract: DefaultContract(), ticks: map[int64]*Evidence{}, facts: map[int64]ForcedEjection{}, explain: map[int64]bool{}, newLeader: map[int64]bool{}, lost: map[int64]bool{}}
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		if err := s.parseLine(fields); err != nil {
			t.Fatalf("input line %d: %q: %v", i+1, line, err)
		}
	}
	if err := s.contract.Validate(); err != nil {
		t.Fatalf("invalid contract: %v", err)
	}
	return s
}

func (s *script) parseLine(fields []string) error {
	if fields[0] == "contract" {
		return s.parseContract(fields[1:])
	}
	from, to, every, err := parseSpan(fields[0])
	if err != nil {
		return err
	}
	s.end = max(s.end, to)
	for at := from; at <= to; at += every {
		e := s.ticks[at]
		if e == nil {
			e = &Evidence{}
			s.ticks[at] = e
		}
		if err := s.parseCommand(e, at, fields[1:]); err != nil {
			return err
		}
	}
	return nil
}

func parseSpan(word string) (from, to, every int64, err error) {
	word, step, _ := strings.Cut(word, "/")
	first, last, ranged := strings.Cut(word, "-")
	if from, err = strconv.ParseInt(first, 10, 64); err != nil {
		return
	}
	to, every = from, 1
	if ranged {
		if to, err = strconv.ParseInt(last, 10, 64); err != nil {
			return
		}
	}
	if step != "" {
		every, err = strconv.ParseInt(step, 10, 64)
	}
	return
}

func (s *script) parseCommand(e *Evidence, at int64, fields []string) error {
	switch fields[0] {
	case "probe":
		n, err := strconv.ParseUint(fields[1], 10, 32)
		if err != nil {
			return err
		}
		p := Probe{Prober: uint32(n), Count: 1, Suspect: len(fields) > 3 && fields[3] == "suspect"}
		for r, name := range probeResultNames {
			if strings.ReplaceAll(name, " ", "-") == fields[2] {
				p.Result = ProbeResult(r)
			}
		}
		e.Probes = append(e.Probes, p)
	case "self":
		e.Self = &SelfReport{Ready: fields[1] != "unready", Draining: fields[1] == "draining"}
		for _, w := range fields[2:] {
			n, err := strconv.Atoi(w)
			if err != nil {
				return err
			}
			e.Self.Dependencies = append(e.Self.Dependencies, Permille(n))
		}
	case "requests":
		return parseRequests(e, fields[1:])
	case "caller-fault":
		return parseCallerFault(e, fields[1:])
	case "fact":
		f := ForcedEjection{}
		switch fields[1] {
		case "exited":
			f.Exited = true
		case "lease-expired":
			f.LeaseExpired = true
		case "operator-ejected":
			f.OperatorEjected = true
		case "none":
		default:
			return fmt.Errorf("unknown fact %q", fields[1])
		}
		s.facts[at] = f
	case "explain":
		s.explain[at] = true
	case "new-leader":
		s.newLeader[at] = true
	case "lost":
		s.lost[at] = true
	case "end":
	default:
		return fmt.Errorf("unknown command %q", fields[0])
	}
	return nil
}

// parseRequests parses the arguments of the requests command:
//   - ok, failed, unanswered: request counts, where failed includes unanswered
//   - reporters: the number of reporters, by default 3
//   - failing, refused: how many reporters saw failures or refused connections
//   - peer-errors: the error percentage on other instances; no-peers if there are none
//   - span: the seconds covered
//   - gateway: the reporters are gateways instead of workloads
func parseRequests(e *Evidence, fields []string) error {
	o, role := &outcome.Outcomes{Span: 1}, "service/w"
	reporters, failing, refused, peerErrors, noPeers := 3, 0, 0, 0, false
	for _, w := range fields {
		k, v, _ := strings.Cut(w, "=")
		n := 0
		if v != "" {
			var err error
			if n, err = strconv.Atoi(v); err != nil {
				return err
			}
		}
		switch k {
		case "ok":
			o.OK = uint32(n)
		case "failed":
			o.Failed = uint32(n)
		case "unanswered":
			o.Unanswered = uint32(n)
		case "reporters":
			reporters = n
		case "failing":
			failing = n
		case "refused":
			refused = n
		case "peer-errors":
			peerErrors = n
		case "span":
			o.Span = uint8(n)
		case "gateway":
			role = "gateway/g"
		case "no-peers":
			noPeers = true
		default:
			return fmt.Errorf("unknown argument %q", k)
		}
	}
	first := func(n int) (s outcome.ClientSet) {
		for i := range n {
			s = s.With(uint64(i))
		}
		return s
	}
	o.Reporters, o.Failing, o.Refused = first(reporters), first(failing), first(refused)
	if !noPeers {
		o.Compared = o.OK + o.Failed
		o.ExpectedMilliFailures = uint64(o.Compared) * uint64(peerErrors) * 10
		o.PeerResults, o.PeerFailed = 100*o.Compared, uint32(peerErrors)*o.Compared
	}
	for i := range failing { // the failures are divided evenly
		n := (uint64(o.Failed) + uint64(i)) / uint64(failing)
		o.TopFailingClients = o.TopFailingClients.Merge(outcome.FailuresByClient{{Identity: fmt.Sprint(role, i+1), Sample: outcome.Sample{Results: n, Failed: n}}})
	}
	e.Outcomes = append(e.Outcomes, *o)
	return nil
}

// parseCallerFault parses zone=NAME or revision=NAME, failed=N and total=N.
func parseCallerFault(e *Evidence, fields []string) error {
	x := CallerFault{}
	for _, w := range fields {
		k, v, _ := strings.Cut(w, "=")
		n, err := strconv.Atoi(v)
		switch k {
		case "zone", "revision":
			x.Caller, x.Revision, err = v, k == "revision", nil
		case "failed":
			x.Failed = uint32(n)
		case "total":
			x.Results = uint32(n)
		default:
			return fmt.Errorf("unknown argument %q", k)
		}
		if err != nil {
			return err
		}
	}
	e.CallerFault = &x
	return nil
}

func (s *script) parseContract(fields []string) error {
	for _, w := range fields {
		k, v, _ := strings.Cut(w, "=")
		n, err := strconv.Atoi(v)
		if err != nil && k != "dependency" && k != "profile" {
			return err
		}
		no := false
		switch k {
		case "ramp":
			s.contract.Ramp = n
		case "min-weight-on-probe-failure":
			s.contract.MinWeightOnProbeFailure = Permille(n)
		case "min-weight-on-errors":
			s.contract.MinWeightOnErrors = Permille(n)
		case "fail-when-stale":
			s.contract.FailWhenStale = n == 1
		case "profile":
			s.contract.Profile = SignalSet{Probe: strings.Contains(v, "probe"), Self: strings.Contains(v, "self"), Outcomes: strings.Contains(v, "outcomes")}
		case "dependency":
			name, effect, _ := strings.Cut(v, ":")
			d := Dependency{Name: name, Effect: DependencyEffect(effect)}
			if d.Effect == EffectUnready {
				d.Shared = &no
			}
			s.contract.Dependencies = append(s.contract.Dependencies, d)
		default:
			return fmt.Errorf("unknown contract setting %q", k)
		}
	}
	return nil
}

// run evaluates every tick.
func (s *script) run() string { return s.evaluate(func(int64, int64) bool { return true }) }

// runSparse evaluates only the ticks that have input or are due.
func (s *script) runSparse() string {
	return s.evaluate(func(now, due int64) bool {
		_, fact := s.facts[now]
		return s.ticks[now] != nil || fact || now >= due || now == 1
	})
}

func (s *script) evaluate(shouldEvaluate func(now, due int64) bool) string {
	var b strings.Builder
	c, state, facts, due := NewParams(s.contract), State{RegisteredAt: 1}, ForcedEjection{}, int64(math.MaxInt64)
	for now := int64(1); now <= s.end; now++ {
		if s.lost[now] {
			continue
		}
		if f, ok := s.facts[now]; ok {
			facts = f
		}
		if s.newLeader[now] {
			c.LeaderSince = now
		}
		if shouldEvaluate(now, due) {
			e := Evidence{}
			if s.ticks[now] != nil {
				e = *s.ticks[now]
			}
			var ch Change
			var changed bool
			if ch, changed, due = state.Advance(c, e, facts, now); changed {
				b.WriteString(state.formatChange(c, ch, now))
			}
		}
		if s.explain[now] {
			b.WriteString(state.formatExplanation(c, now))
		}
	}
	return b.String()
}

func (s *State) formatChange(c *Params, ch Change, now int64) string {
	line := fmt.Sprintf("%4d  %-10s %-25s weight %4d", now, s.Verdict, s.Rule, int(s.Weight)*int(s.SlowStartWeight(c))/1000)
	if ch.Quarantined {
		line += fmt.Sprintf("  quarantined until %d", s.Quarantine.Until)
	}
	return line + "\n"
}

func (s *State) formatExplanation(c *Params, now int64) string {
	a := s.Explain(c, now)
	line := fmt.Sprintf("      %s: %s\n", s.Verdict, a.Reason)
	for _, x := range a.Signals {
		line += "        " + x + "\n"
	}
	return line + "        next: " + a.Next + "\n"
}
