package dispatch_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// fleet is a queue with so many instances of one allowed revision.
func fleet(n int) *dispatch.Queue {
	q := dispatch.NewQueue()
	q.SetRules(&dispatch.Rules{Untagged: true, Splits: []routetable.Split{{Group: "g", Percent: 100, Allowed: []string{"r"}}}, MaxWaiting: 10})
	for i := range n {
		q.Offer(fmt.Sprintf("i%d", i), "r", "", 4)
	}
	return q
}

func open(q *dispatch.Queue) (ids []string) {
	for _, in := range q.Instances() {
		if in.Selectable() {
			ids = append(ids, in.ID)
		}
	}
	return ids
}

func TestWhoFailsInARowIsSetAsideWhileNobodyElseJudgesAndComesBackInItsTime(t *testing.T) {
	q := fleet(3)
	bad := map[string]dispatch.Results{"i1": {Failed: 5}, "i0": {OK: 5}}
	if ejections, _ := q.EvaluateOutliers(bad, false, time.Second); len(ejections) != 0 || len(open(q)) != 3 {
		t.Fatalf("the plane judges: %v", ejections)
	}
	q = fleet(3)
	ejections, _ := q.EvaluateOutliers(bad, true, time.Second)
	if len(ejections) != 1 || ejections[0].Instance != "i1" || ejections[0].Duration != 5*time.Second || !slices.Equal(open(q), []string{"i0", "i2"}) {
		t.Fatalf("set aside: %v, open: %v", ejections, open(q))
	}
	q.EvaluateOutliers(nil, true, 5*time.Second)
	if len(open(q)) != 2 {
		t.Error("it came back before its time")
	}
	if q.EvaluateOutliers(nil, false, 6*time.Second); len(open(q)) != 3 {
		t.Error("it did not come back")
	}
	if ejections, _ := q.EvaluateOutliers(map[string]dispatch.Results{"i1": {Failed: 1}}, true, 7*time.Second); len(ejections) != 1 || ejections[0].Duration != 10*time.Second {
		t.Errorf("its next failure sets it aside for twice as long: %v", ejections)
	}
}

func TestHalfOfTwentyRequestsAreEnoughAndOneGoodAnswerEndsARow(t *testing.T) {
	q := fleet(2)
	if ejections, _ := q.EvaluateOutliers(map[string]dispatch.Results{"i0": {OK: 1, Failed: 9}}, true, time.Second); len(ejections) != 0 {
		t.Errorf("ten requests are too few: %v", ejections)
	}
	q = fleet(2)
	if ejections, _ := q.EvaluateOutliers(map[string]dispatch.Results{"i0": {OK: 9, Failed: 11}, "i1": {OK: 20}}, true, time.Second); len(ejections) != 1 {
		t.Errorf("eleven of twenty failed: %v", ejections)
	}
}

func TestWhatFailsForAllSetsNobodyAsideAndNeverMoreThanHalf(t *testing.T) {
	q := fleet(4)
	all := map[string]dispatch.Results{}
	for i := range 4 {
		all[fmt.Sprintf("i%d", i)] = dispatch.Results{OK: 10, Failed: 30}
	}
	if ejections, _ := q.EvaluateOutliers(all, true, time.Second); len(ejections) != 0 {
		t.Errorf("a shared fault set aside %v", ejections)
	}
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 9).Draw(t, "instances")
		q := fleet(n)
		for second := range rapid.IntRange(1, 40).Draw(t, "seconds") {
			seen := map[string]dispatch.Results{}
			for i := range n {
				seen[fmt.Sprintf("i%d", i)] = dispatch.Results{OK: rapid.Uint32Range(0, 30).Draw(t, "ok"), Failed: rapid.Uint32Range(0, 30).Draw(t, "failed")}
			}
			q.EvaluateOutliers(seen, true, time.Duration(second)*time.Second)
			if left := len(open(q)); left < n-max(1, n/2) || left < 1 {
				t.Fatalf("%d of %d are left", left, n)
			}
		}
	})
}
