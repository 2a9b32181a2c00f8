package service

import (
	"encoding/json"
	"testing"
)

func TestStandingOf_FollowsTheLaterChanges(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		later        string // the commands since the work began
		want         Standing
		splitChanged bool
	}{
		{"", Current, false},
		{"scale", Adjusted, false},
		{"restart pause resume promote auto-rollback", Adjusted, false},
		{"traffic", Adjusted, true},
		{"deploy", Replaced, false},
		{"retry scale", Replaced, false},
		{"rollback", Replaced, true},
		{"delete", Replaced, false},
		{"abort", Aborted, false},
		{"abort scale restart", Aborted, false},
		{"abort delete", Aborted, false},
		{"deploy abort", Aborted, false},
		{"abort deploy", Replaced, false},
		{"abort retry", Replaced, false},
	} {
		d := desiredAfter(tc.later)
		if got, split := d.StandingOf(1), d.SplitChangedSince(1); got != tc.want || split != tc.splitChanged {
			t.Errorf("after %q: standing = %d, split changed = %t; want %d, %t", tc.later, got, split, tc.want, tc.splitChanged)
		}
	}
}

func TestStandingOf_WorkAfterAnAbortIsNotAborted(t *testing.T) {
	t.Parallel()
	d := desiredAfter("restart abort restart scale")
	for generation, want := range map[int32]Standing{2: Aborted, 4: Adjusted, 5: Current} {
		if got := d.StandingOf(generation); got != want {
			t.Errorf("generation %d: standing = %d, want %d", generation, got, want)
		}
	}
}

func TestStandingOf_NeedsNoListOfChanges(t *testing.T) {
	t.Parallel()
	const storedByRelease010 = `{"generation": 6, "aborted": 2, "requestedGeneration": 4, "trafficGeneration": 5}`
	var d Desired
	if err := json.Unmarshal([]byte(storedByRelease010), &d); err != nil {
		t.Fatal(err)
	}
	for generation, want := range map[int32]Standing{2: Aborted, 3: Replaced, 4: Adjusted, 6: Current} {
		if got := d.StandingOf(generation); got != want {
			t.Errorf("generation %d: standing = %d, want %d", generation, got, want)
		}
	}
	if !d.SplitChangedSince(4) || d.SplitChangedSince(5) {
		t.Error("the traffic command is not that of generation 5")
	}
}
