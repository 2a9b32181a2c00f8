package routing

import (
	"encoding/json"
	"testing"
)

// A proxy of an earlier release knows only the percentage, the tag and sessionsOnly.
func TestRole_SurvivesTheCacheAndGivesAnEarlierProxyNoSessionsForAssets(t *testing.T) {
	serving := Split{Percent: 100, Tag: "next"}
	for want, c := range map[Role]struct {
		split    Split
		sessions bool
	}{
		Serving:  {serving, false},
		Tagged:   {Split{Tag: "next"}, false},
		Bypassed: {Route{Splits: []Split{{Percent: 90, Group: "a"}, {Percent: 10}}}.WithoutShares([]string{"a"}).Splits[0], false},
		Standby:  {serving.ReducedTo(Standby), true},
		Assets:   {serving.ReducedTo(Standby).ReducedTo(Assets), false},
	} {
		var now Split
		var earlier struct{ SessionsOnly bool }
		text, _ := json.Marshal(c.split)
		if json.Unmarshal(text, &now) != nil || json.Unmarshal(text, &earlier) != nil {
			t.Fatalf("cannot decode %s", text)
		}
		if now.Role() != want || earlier.SessionsOnly != c.sessions {
			t.Errorf("%s has the role %d, want %d", text, now.Role(), want)
		}
	}
}
