package condition

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestDeclarations_AreComplete(t *testing.T) {
	if len(All()) != len(byReason) {
		t.Errorf("the topics have %d of %d conditions", len(All()), len(byReason))
	}
	for _, c := range All() {
		for rule, kept := range map[string]bool{
			"it has a severity":                 slices.Contains(Severities, c.Severity),
			"it has a text and advice":          c.Text != "" && c.Advice != "",
			"a critical one pages":              c.Severity != Critical || c.Pages,
			"an informational one never pages":  c.Severity != Info || !c.Pages,
			"only one that pages shares a page": c.Pages || !c.SharesPage,
			"a deliverable one has a runbook":   c.Severity == Info || c.Runbook != "",
		} {
			if !kept {
				t.Errorf("%s breaks the rule that %s", c.Reason, rule)
			}
		}
		for subject := range strings.FieldsSeq(c.Subjects) {
			if !strings.Contains(c.Details, "`"+subject+"`") {
				t.Errorf("%s does not list its subject %s among its details", c.Reason, subject)
			}
		}
	}
}

func TestAlert_IsStoredAsItsNote(t *testing.T) {
	raised := HostUnreachable.Raise("Host {host} is unreachable.", "h1")
	stored, err := json.Marshal(raised)
	if want, _ := json.Marshal(raised.Note()); err != nil || string(stored) != string(want) {
		t.Fatalf("stored as %s (%v), want %s", stored, err, want)
	}
	var loaded Alert
	if err := json.Unmarshal(stored, &loaded); err != nil || !reflect.DeepEqual(loaded, raised) || loaded.Condition() != HostUnreachable {
		t.Errorf("loaded %+v (%v), want %+v", loaded, err, raised)
	}
}

func TestAlert_OfAnotherReleaseCanBeResolved(t *testing.T) {
	var loaded Alert
	if err := json.Unmarshal([]byte(`{"Reason": "SinceRemoved"}`), &loaded); err != nil {
		t.Fatal(err)
	}
	if c := loaded.Condition(); c.Severity != Warning || c.Runbook == "" {
		t.Errorf("condition = %+v, want a warning with a runbook entry", *c.declaration)
	}
}
