package controller

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func isRetired(host string) bool { return host == "retired" }

func TestClockAlerts_OutlastTheConnection(t *testing.T) {
	got := clockAlerts(map[string]fleet.HostState{"h": {ClockOffset: time.Hour}}, isRetired)
	if len(got) != 1 || got[0].Reason != condition.HostClockSkew.Reason {
		t.Errorf("alerts = %v, want %s", got, condition.HostClockSkew.Reason)
	}
}

func TestClockAlerts_NameTheMachineThatDisagrees(t *testing.T) {
	for _, tc := range []struct {
		hoursAhead []time.Duration
		want       string
	}{
		{nil, ""},
		{[]time.Duration{0, 0}, ""},
		{[]time.Duration{24}, "HostClockSkew/h0"},
		{[]time.Duration{0, 24}, "HostClockSkew/h1"},
		{[]time.Duration{-1, 1}, "HostClockSkew/h0 HostClockSkew/h1"},
		{[]time.Duration{0, 0, -1}, "HostClockSkew/h2"},
		{[]time.Duration{24, 24}, "ControlClockSkew/"},
		{[]time.Duration{0, -1, -1}, "ControlClockSkew/"},
	} {
		hosts := map[string]fleet.HostState{"shut down": {ClockOffset: time.Hour, Left: true}, "retired": {ClockOffset: time.Hour}}
		for i, hours := range tc.hoursAhead {
			hosts[fmt.Sprint("h", i)] = fleet.HostState{Connected: true, ClockOffset: hours * time.Hour}
		}
		var got []string
		for _, a := range clockAlerts(hosts, isRetired) {
			got = append(got, string(a.Reason)+"/"+a.Details["host"])
		}
		if slices.Sort(got); strings.Join(got, " ") != tc.want {
			t.Errorf("%d: alerts = %q, want %q", tc.hoursAhead, got, tc.want)
		}
	}
}
