package standby

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/leader"
)

func TestAStandbySaysWhoLeadsAndWhetherItIsHeard(t *testing.T) {
	for want, l := range map[string]leader.Info{
		"this control stands by, and knows of none that leads":                         {},
		"this control stands by: a/1 leads, at h:1":                                    {Holder: "a/1", Address: "h:1", LeaseAge: time.Second},
		"this control stands by: a/1 at h:1 led, and has not renewed its lease for 4s": {Holder: "a/1", Address: "h:1", LeaseAge: 4 * time.Second},
	} {
		if got := Describe(l); got != want {
			t.Errorf("%q, expected %q", got, want)
		}
	}
}
