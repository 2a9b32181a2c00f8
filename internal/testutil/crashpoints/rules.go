package crashpoints

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Rule injects a fault into matching calls. A rules file contains a JSON array of them.
type Rule struct {
	// ID must be unique among all rules ever written to the file.
	ID string `json:"id"`
	// Call lists substrings that must all occur in the call's name. A store transaction is named after
	// the records that it writes, as in "apply; KIND NAME; -KIND NAME", where "-" marks a deletion.
	Call  []string `json:"call"`
	Fault Fault    `json:"fault"`
	// Always makes the rule fire on every match. By default it fires once, even across restarts.
	Always bool `json:"always,omitempty"`
	// Delay is how long to postpone the call if Fault is [Late] or [Reordered].
	Delay time.Duration `json:"delay,omitempty"`
}

// RuleInjector injects faults into a real process, as listed in a JSON file of [Rule] values. It
// rereads the file often, so replace the file atomically. It logs injections to PATH.hit, so that a
// restarted process does not repeat them.
type RuleInjector struct {
	path string
	mu   sync.Mutex
}

// NewRuleInjector returns an injector for the rules file at path, which need not exist yet.
func NewRuleInjector(path string) *RuleInjector { return &RuleInjector{path: filepath.Clean(path)} }

// NewProcess returns a Process that injects r's faults. kill must end the OS process, not return.
func (r *RuleInjector) NewProcess(kill func()) *Process { return &Process{injector: r, kill: kill} }

// transactionName describes a store transaction in the form that [Rule.Call] is matched against. A
// record that holds a service event appears as "KIND NAME: " followed by its [EventName].
func (r *RuleInjector) transactionName(tx store.Transaction) string {
	if stableTransactionName(tx) == "" {
		return ""
	}
	var b strings.Builder
	b.WriteString("apply")
	for _, w := range tx.Writes {
		b.WriteString("; ")
		if w.Delete {
			b.WriteString("-")
		}
		b.WriteString(w.Kind + " " + w.Name)
		var e alert.Event
		if w.Kind == alert.KindEvent.Name && json.Unmarshal(w.Body, &e) == nil {
			b.WriteString(": " + EventName(e))
		}
	}
	return b.String()
}

// faultForCall returns the fault and delay that the rules set for a store, host or gateway call.
func (r *RuleInjector) faultForCall(_ int, callName string, _ []Fault) (Fault, time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	rule, ok, err := r.useMatchingRule(callName)
	if err != nil {
		panic(fmt.Sprintf("crashpoints: %v", err)) // otherwise the test would run without its faults
	}
	if !ok {
		return "", 0
	}
	return rule.Fault, rule.Delay
}

// useMatchingRule returns the first rule that matches callName, and logs its use. It skips one-time
// rules that have already been applied.
func (r *RuleInjector) useMatchingRule(callName string) (Rule, bool, error) {
	text, err := os.ReadFile(r.path)
	if os.IsNotExist(err) || err == nil && len(text) == 0 {
		return Rule{}, false, nil
	}
	if err != nil {
		return Rule{}, false, err
	}
	var rules []Rule
	if err := json.Unmarshal(text, &rules); err != nil {
		return Rule{}, false, fmt.Errorf("cannot read %s: %w", r.path, err)
	}
	for _, rule := range rules {
		if !rule.matches(callName) {
			continue
		}
		used, err := r.recordHit(rule, callName)
		if err != nil {
			return Rule{}, false, err
		}
		if rule.Always || !used {
			return rule, true, nil
		}
	}
	return Rule{}, false, nil
}

func (r Rule) matches(callName string) bool {
	for _, part := range r.Call {
		if !strings.Contains(callName, part) {
			return false
		}
	}
	return len(r.Call) > 0
}

// recordHit logs in the ".hit" file that rule was applied to a call, and reports whether it had been
// applied before. A one-time rule that was already applied is not logged again.
func (r *RuleInjector) recordHit(rule Rule, callName string) (alreadyApplied bool, err error) {
	f, err := os.OpenFile(r.path+".hit", os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return false, err
	}
	defer f.Close()
	previous, err := io.ReadAll(f)
	if err != nil {
		return false, err
	}
	alreadyApplied = strings.Contains("\n"+string(previous), "\n"+rule.ID+" ")
	if alreadyApplied && !rule.Always {
		return true, nil
	}
	_, err = fmt.Fprintf(f, "%s %s at %s\n", rule.ID, rule.Fault, strings.ReplaceAll(callName, "\n", " "))
	return alreadyApplied, err
}

// sleep waits for d. It always returns true, because the wait cannot be canceled.
func (r *RuleInjector) sleep(d time.Duration) bool {
	time.Sleep(d)
	return true
}

// EventName identifies an event by reason, operation and step: for example, "StepDone deploy ready".
func EventName(e alert.Event) string {
	return strings.TrimSpace(string(e.Reason) + " " + e.Details["kind"] + " " + e.Details["step"])
}
