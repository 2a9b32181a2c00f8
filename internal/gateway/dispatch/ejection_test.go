package dispatch_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// queueWithInstances returns a queue with n instances of one allowed revision.
func queueWithInstances(n int) *dispatch.Queue {
	q := dispatch.NewQueue()
	q.SetRules(&dispatch.Rules{Untagged: true, Splits: []routing.Split{{Group: "g", Percent: 100, Allowed: []string{"r"}}}, MaxWaiting: 10})
	for i := range n {
		q.AddCredits(fmt.Sprintf("i%d", i), "r", "", 4)
	}
	return q
}

func selectableIDs(q *dispatch.Queue) (ids []string) {
	for _, inst := range q.Instances() {
		if q.Selectable(inst) {
			ids = append(ids, inst.ID)
		}
	}
	return ids
}

func TestOutliers_ConsecutiveFailuresEjectTemporarily(t *testing.T) {
	q := queueWithInstances(3)
	bad := map[string]dispatch.Results{"i1": {Failed: 5}, "i0": {OK: 5}}
	if ejections, _ := q.EvaluateOutliers(bad, false, time.Second); len(ejections) != 0 || len(selectableIDs(q)) != 3 {
		t.Fatalf("ejected %v while connected to the control plane", ejections)
	}
	q = queueWithInstances(3)
	ejections, _ := q.EvaluateOutliers(bad, true, time.Second)
	if len(ejections) != 1 || ejections[0].Instance != "i1" || ejections[0].Duration != 5*time.Second || !slices.Equal(selectableIDs(q), []string{"i0", "i2"}) {
		t.Fatalf("ejections = %v, selectable = %v; want i1 ejected for 5s", ejections, selectableIDs(q))
	}
	q.EvaluateOutliers(nil, true, 5*time.Second)
	if len(selectableIDs(q)) != 2 {
		t.Error("the ejection expired early")
	}
	if q.EvaluateOutliers(nil, false, 6*time.Second); len(selectableIDs(q)) != 3 {
		t.Error("the ejection did not expire")
	}
	if ejections, _ := q.EvaluateOutliers(map[string]dispatch.Results{"i1": {Failed: 1}}, true, 7*time.Second); len(ejections) != 1 || ejections[0].Duration != 10*time.Second {
		t.Errorf("second ejection = %v, want 10s", ejections)
	}
}

func TestOutliers_ErrorRateNeedsMinimumVolume(t *testing.T) {
	q := queueWithInstances(2)
	if ejections, _ := q.EvaluateOutliers(map[string]dispatch.Results{"i0": {OK: 1, Failed: 9}}, true, time.Second); len(ejections) != 0 {
		t.Errorf("9 of 10 failed: ejections = %v, want none", ejections)
	}
	q = queueWithInstances(2)
	if ejections, _ := q.EvaluateOutliers(map[string]dispatch.Results{"i0": {OK: 9, Failed: 11}, "i1": {OK: 20}}, true, time.Second); len(ejections) != 1 {
		t.Errorf("11 of 20 failed: ejections = %v, want one", ejections)
	}
}

func TestOutliers_EjectionIsLimited(t *testing.T) {
	q := queueWithInstances(4)
	all := map[string]dispatch.Results{}
	for i := range 4 {
		all[fmt.Sprintf("i%d", i)] = dispatch.Results{OK: 10, Failed: 30}
	}
	if ejections, _ := q.EvaluateOutliers(all, true, time.Second); len(ejections) != 0 {
		t.Errorf("uniform failures ejected %v", ejections)
	}
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 9).Draw(t, "instances")
		q := queueWithInstances(n)
		for second := range rapid.IntRange(1, 40).Draw(t, "seconds") {
			seen := map[string]dispatch.Results{}
			for i := range n {
				seen[fmt.Sprintf("i%d", i)] = dispatch.Results{OK: rapid.Uint32Range(0, 30).Draw(t, "ok"), Failed: rapid.Uint32Range(0, 30).Draw(t, "failed")}
			}
			q.EvaluateOutliers(seen, true, time.Duration(second)*time.Second)
			if left := len(selectableIDs(q)); left < n-max(1, n/2) || left < 1 {
				t.Fatalf("only %d of %d instances are selectable", left, n)
			}
		}
	})
}
