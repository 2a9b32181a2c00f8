package workload

import (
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
