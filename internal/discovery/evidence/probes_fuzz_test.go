package evidence

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// FuzzProbes checks that arbitrary probe results are either emitted within the prober's limits or
// counted as discarded.
func FuzzProbes(f *testing.F) {
	f.Add([]byte("0123456789abcdef0123456789abcdef"), uint32(1))
	f.Add([]byte("0123456789abcdef0123456789abcdef"), uint32(3))
	f.Fuzz(func(t *testing.T, text []byte, prober uint32) {
		in := newIngest(3)
		var probes []ProbeResult
		for ; len(text) >= 10; text = text[10:] {
			probes = append(probes, ProbeResult{
				Instance: uint32(text[0]) % 5, Result: eligibility.ProbeResult(text[1]), Age: time.Duration(binary.LittleEndian.Uint64(text[2:])),
			})
		}
		in.AddProbes(prober, probes)
		sealed := 0
		for range 2 * successBatchTicks {
			for _, row := range in.EndTick().Instances {
				counted := 0
				for _, p := range row.Probes {
					counted += int(p.Count)
					if p.Prober != prober || p.Result > eligibility.Refused {
						t.Fatalf("invalid result was sealed: %+v", p)
					}
				}
				if counted > maxProbesPerTick || prober != 1 && prober != 2 {
					t.Fatalf("prober %d exceeded its limit with %d results for instance %d", prober, counted, row.Instance)
				}
				sealed += counted
			}
		}
		discarded := 0
		for _, n := range in.Counters().Discarded {
			discarded += int(n)
		}
		if sealed+discarded != len(probes) {
			t.Fatalf("%d results submitted, but %d sealed and %d discarded", len(probes), sealed, discarded)
		}
	})
}

func TestAddProbes_RejectsOversizedBatch(t *testing.T) {
	in := newIngest(1)
	probes := make([]ProbeResult, outcome.MaxBatchInstances+1)
	for i := range probes {
		probes[i].Instance = 1
	}
	in.AddProbes(1, probes)
	if n := in.Counters().Discarded[outcome.TooLarge]; n != outcome.MaxBatchInstances+1 {
		t.Errorf("%d discarded, want the whole batch", n)
	}
	for range successBatchTicks {
		if e, any := in.EndTick().row(1); any {
			t.Errorf("invalid result was sealed: %+v", e)
		}
	}
}
