package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

func tables(runbook string) []*table {
	all := []*table{severityTable(), pagingTable(), runbookIndex(runbook), healthTable()}
	for _, topic := range condition.Topics() {
		all = append(all, topicTable(topic))
	}
	return all
}

func topicTable(topic *condition.Topic) *table {
	t := &table{page: "alerts.md", name: topic.Title, header: []string{"Reason", "Condition", "Details", "Action"}}
	for _, c := range topic.Conditions {
		t.add(code(c.Reason), c.Text, c.Details, c.Advice)
	}
	return t
}

func severityTable() *table {
	t := &table{page: "alerts.md", name: "Severity and delay", header: []string{"Severity", "Delay", "Reasons"}}
	all := condition.All()
	slices.SortStableFunc(all, func(a, b condition.Condition) int { return cmp.Compare(a.Delay, b.Delay) })
	for _, severity := range condition.Severities {
		for i, first := range all {
			alike := func(c condition.Condition) bool { return c.Severity == severity && c.Delay == first.Delay }
			if slices.IndexFunc(all, alike) == i {
				t.add(code(severity), delayText(first), reasons(all, alike))
			}
		}
	}
	return t
}

func delayText(c condition.Condition) string {
	switch {
	case c.Severity == condition.Info:
		return "Not delivered"
	case c.Delay == 0:
		return "None"
	case c.Delay%time.Minute == 0:
		return fmt.Sprintf("%d min", c.Delay/time.Minute)
	}
	return fmt.Sprintf("%g s", c.Delay.Seconds())
}

func pagingTable() *table {
	t := &table{page: "monitoring.md", name: "Pages", header: []string{"About", "Reasons"}}
	for _, topic := range condition.Topics() {
		if list := reasons(topic.Conditions, func(c condition.Condition) bool { return c.Pages }); list != "" {
			t.add(fmt.Sprintf("[%s](alerts.md#%s)", topic.Title, anchor(topic.Title)), list)
		}
	}
	return t
}

// runbookIndex lists the alerts of each of the runbook's entries.
func runbookIndex(runbook string) *table {
	t := &table{page: "runbook.md", name: "Runbook", header: []string{"Entry", "Alerts"}}
	for line := range strings.Lines(runbook) {
		title, isHeading := strings.CutPrefix(strings.TrimSpace(line), "## ")
		if !isHeading || title == "Index" {
			continue
		}
		list := reasons(condition.All(), func(c condition.Condition) bool { return c.Runbook == anchor(title) })
		t.add(fmt.Sprintf("[%s](#%s)", title, anchor(title)), cmp.Or(list, "Only Prometheus rules"))
	}
	return t
}

func healthTable() *table {
	t := &table{page: "diagnostics.md", name: "Health", header: []string{"Reason code", "State", "Meaning", "Next step"}}
	for _, c := range health.Conditions {
		state := code(c.State)
		if c.State == health.Impaired {
			state = code(health.Degraded) + " or " + code(health.Down)
		}
		t.add(code(c.Reason), state, c.Text, c.Advice)
	}
	return t
}

// reasons lists the reasons of the selected conditions.
func reasons(conditions []condition.Condition, selected func(condition.Condition) bool) string {
	var list []string
	for _, c := range conditions {
		if selected(c) {
			list = append(list, code(c.Reason))
		}
	}
	return strings.Join(list, ", ")
}

func code[S ~string](s S) string { return "`" + string(s) + "`" }

func anchor(title string) string { return strings.ToLower(strings.ReplaceAll(title, " ", "-")) }
