package assemble

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
)

func TestZoneLimits_Weights(t *testing.T) {
	one := func(revision, zone string) []Instance { return healthyInstances(revision, zone, 1) }
	for _, tc := range []struct {
		name      string
		limits    ZoneLimits
		instances []Instance
		want      string
	}{
		{"evacuated", ZoneLimits{"a": 0}, slices.Concat(one("r", "a"), one("r", "b")), "0evacuation 1000 "},
		{"half of a third", ZoneLimits{"a": 50}, slices.Concat(one("r", "a"), one("r", "b"), one("r", "c")), "400capped 1000 1000 "},
		{"no other zone", ZoneLimits{"a": 0}, one("r", "a"), "1000 "},
		{"other zone is unhealthy", ZoneLimits{"a": 0}, slices.Concat(one("r", "a"), eject(one("r", "b"), 1)), "1000 0health "},
		{"one revision has no other zone", ZoneLimits{"a": 0}, slices.Concat(one("r", "a"), one("r", "b"), one("s", "a")), "0evacuation 1000 1000 "},
		{"least limited zone takes over", ZoneLimits{"a": 0, "b": 10}, slices.Concat(one("r", "a"), one("r", "b")), "0evacuation 1000 "},
		{
			"guard ignores the zone",
			ZoneLimits{"a": 0},
			slices.Concat(eject(healthyInstances("r", "a", 2), 2), one("r", "b"), eject(one("r", "c"), 1)), "0evacuation 0evacuation 1000 0health ",
		},
	} {
		var a Assembler
		a.ZoneLimits = tc.limits
		got, v := "", a.Assemble(route("r", "s"), tc.instances).View
		for _, e := range v.Endpoints {
			got += fmt.Sprint(e.Weight) + e.RemovalReason.String() + map[bool]string{true: "capped"}[e.Capped] + " "
		}
		if got != tc.want || len(degradedZones(v)) > 0 {
			t.Errorf("%s: endpoints = %q, want %q; degraded zones = %v", tc.name, got, tc.want, degradedZones(v))
		}
	}
}

func TestZoneLimits_NoClientExceedsTheStep(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var instances []Instance
		for _, zone := range []string{"a", "b", "c", "d"}[:rapid.IntRange(2, 4).Draw(t, "zones")] {
			instances = append(instances, healthyInstances("r", zone, rapid.IntRange(1, 8).Draw(t, zone))...)
		}
		percent := rapid.IntRange(0, 99).Draw(t, "percent")
		share := func(limits ZoneLimits, clientZone string) (sum float64) {
			var a Assembler
			a.ZoneLimits = limits
			v := a.Assemble(route("r"), instances).View
			for _, x := range balance.Targets(&v, "", clientZone) {
				if x.Zone == "a" && !x.Standby {
					sum += x.Share
				}
			}
			return sum
		}
		for _, clientZone := range []string{"", "a", "b"} {
			usual, got := share(nil, clientZone), share(ZoneLimits{"a": percent}, clientZone)
			if got > usual*float64(percent)/100+0.003 { // weights are at least 1
				t.Fatalf("a client in zone %q sends %.3f to zone a, and usually %.3f", clientZone, got, usual)
			}
		}
	})
}
