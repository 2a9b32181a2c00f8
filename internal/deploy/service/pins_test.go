package service

import "testing"

func TestExplicitlyPinned(t *testing.T) {
	pin := []Target{{Revision: "s-00001", Percent: 100}}
	for name, tc := range map[string]struct {
		desired Desired
		want    bool
	}{
		"no pin":            {Desired{Generation: 5}, false},
		"a traffic command": {Desired{Generation: 5, RequestedGeneration: 4, TrafficGeneration: 5, Traffic: pin}, true},
		"a manifest":        {Desired{Generation: 5, Traffic: pin}, true},
		"a temporary pin":   {Desired{Generation: 5, Traffic: temporarily(pin, nil)}, false},

		"a rollback that 0.1.0 stored":              {Desired{Generation: 5, TrafficGeneration: 5, Traffic: pin}, false},
		"that, and then a scale":                    {Desired{Generation: 6, RequestedGeneration: 5, TrafficGeneration: 5, Traffic: pin}, false},
		"an application's rollback, and then a tag": {Desired{Generation: 6, RequestedGeneration: 5, TrafficGeneration: 6, Traffic: pin, Release: Release{Rollback: true}}, false},
	} {
		if got := tc.desired.ExplicitlyPinned(); got != tc.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestAfterRelease_MovesOnlyTemporaryShares(t *testing.T) {
	got := AfterRelease([]Target{
		{Revision: "s-00001", Percent: 90}, {Revision: "s-00002", Percent: 10, Tag: "old", UntilNextRelease: true}, {Tag: "next"},
	})
	if want := "[{s-00001 90  } {s-00002 0 old } { 10 next }]"; targetsText(got) != want {
		t.Errorf("got %s, want %s", targetsText(got), want)
	}
}
