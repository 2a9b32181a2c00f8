package evidence

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

func TestSeal_DoesNotBatchAfterRefusal(t *testing.T) {
	for name, x := range map[string]struct {
		after  []outcometest.Counts // reported in the tick after the refusal
		sealed bool
		ok     uint32
	}{
		"requests succeed":          {[]outcometest.Counts{{Instance: 1, OK: 7}, {Instance: 2, OK: 7}}, true, 7},
		"only the peer has traffic": {[]outcometest.Counts{{Instance: 2, OK: 7}}, true, 0},
		"no traffic":                {nil, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			in, r := newIngest(2), outcometest.NewStream("r")
			in.relay.Add(r, outcometest.Batch{Sequence: 1, Instances: []outcometest.Counts{{Instance: 1, OK: 7, Failed: 1, Refused: 1}, {Instance: 2, OK: 7}}})
			in.EndTick()
			in.relay.Add(r, outcometest.Batch{Sequence: 2, Instances: x.after})
			e, sealed := in.EndTick().row(1)
			if sealed != x.sealed || sealed && (len(e.Outcomes) != 1 || e.Outcomes[0].OK != x.ok || e.Outcomes[0].Failed != 0 || e.Outcomes[0].Span != 1) {
				t.Errorf("sealed = %v, outcomes = %+v", sealed, e.Outcomes)
			}
			for range 2 {
				in.EndTick()
			}
			if in.instances[1].dirty {
				t.Error("instance is still dirty")
			}
		})
	}
}
