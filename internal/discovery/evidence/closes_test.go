package evidence

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

func TestTheSecondsAfterARefusalAreToldAsTheyAre(t *testing.T) {
	for name, x := range map[string]struct {
		after []outcome.Row // in the second after the refusal, of the instance and its sibling
		told  bool
		ok    uint32
	}{
		"somebody gets through":                   {[]outcome.Row{{Instance: 1, OK: 7}, {Instance: 2, OK: 7}}, true, 7},
		"nobody calls it, and its sibling":        {[]outcome.Row{{Instance: 2, OK: 7}}, true, 0},
		"nobody is heard, which says nothing new": {nil, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			in, r := fleet(2), NewReporter("r")
			in.AddOutcomes(r, Batch{Number: 1, Rows: []outcome.Row{{Instance: 1, OK: 7, Failed: 1, Refused: 1}, {Instance: 2, OK: 7}}})
			in.Seal()
			in.AddOutcomes(r, Batch{Number: 2, Rows: x.after})
			e, told := in.Seal().row(1)
			if told != x.told || told && (len(e.Outcomes) != 1 || e.Outcomes[0].OK != x.ok || e.Outcomes[0].Failed != 0 || e.Outcomes[0].Span != 1) {
				t.Errorf("told %v: %+v", told, e.Outcomes)
			}
			for range 2 {
				in.Seal()
			}
			if in.instances.Get(1).dirty {
				t.Error("it is looked at in each second from then on")
			}
		})
	}
}
