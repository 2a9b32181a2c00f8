package service

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestProbes_Validate(t *testing.T) {
	for name, p := range map[string]fleet.Probe{
		"no type":            {Period: time.Second},
		"tcp with a path":    {Type: fleet.ProbeTCP, Path: "/"},
		"no command":         {Type: fleet.ProbeExec},
		"header injection":   {Type: fleet.ProbeHTTP, Headers: map[string]string{"A": "b\r\nC: d"}},
		"too large":          fleet.HTTPProbe(strings.Repeat("/a", maxProbeBytes)),
		"short period":       {Type: fleet.ProbeTCP, Period: time.Millisecond},
		"negative timeout":   {Type: fleet.ProbeTCP, Timeout: -1},
		"negative threshold": {Type: fleet.ProbeTCP, FailureThreshold: -1},
		"two successes":      {Type: fleet.ProbeTCP, SuccessThreshold: 2},
	} {
		if (Probes{Liveness: p}).validate() == nil {
			t.Errorf("%s: the probe was accepted", name)
		}
	}
}

func TestTemplate_ReadyTimeout(t *testing.T) {
	slow := Probes{Startup: fleet.Probe{Type: fleet.ProbeTCP, Period: 240 * time.Second, FailureThreshold: 1}}
	for want, template := range map[time.Duration]Template{
		time.Minute:       {},
		270 * time.Second: {Probes: slow},
		5 * time.Second:   {Probes: slow, ReadyTimeout: 5 * time.Second},
	} {
		if got := template.EffectiveReadyTimeout(); got != want {
			t.Errorf("ready timeout = %s, want %s", got, want)
		}
		if template.CheckReadyTimeout(want) == nil || template.CheckReadyTimeout(want-time.Second) != nil {
			t.Errorf("ready timeout %s must be accepted only with a shorter minimum", want)
		}
	}
}

func TestSnapshot_ProbeHostNames(t *testing.T) {
	s := Snapshot{Service: "shop"}
	s.Desired.Value.HostNames = []string{"*.example.com", "example.com"}
	s.Catalog.Value.HostNames = []string{"shop.localhost", "example.com", "old.example"}
	want := []string{"shop.example.com", "example.com", "old.example", "shop.localhost"}
	if got := s.ProbeHostNames(); !slices.Equal(got, want) {
		t.Errorf("names = %q, want %q", got, want)
	}
}

func TestCatalog_RevisionState(t *testing.T) {
	c := Catalog{Traffic: []TrafficShare{{Revision: "main", Percent: 100}, {Revision: "tagged", Tag: "t"}, {Revision: "idle"}}}
	for name, want := range map[string]RevisionState{
		"main": RevisionActive, "tagged": RevisionActive, "idle": RevisionStandby, "old": RevisionStandby,
	} {
		if got := c.RevisionState(Revision{Name: name, State: RevisionServing}); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}
}
