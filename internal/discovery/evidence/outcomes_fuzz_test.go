package evidence

import (
	"encoding/binary"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

// FuzzReports checks that arbitrary outcome reports are emitted within one reporter's limits.
func FuzzReports(f *testing.F) {
	f.Add([]byte("0123456789abcdef0123456789abcdef"))
	f.Fuzz(func(t *testing.T, text []byte) {
		in, r := newIngest(3), outcometest.NewStream("r")
		b := outcometest.Batch{Sequence: 1}
		for ; len(text) >= 13; text = text[13:] {
			b.Instances = append(b.Instances, outcometest.Counts{
				Instance: uint32(text[0]) % 5, OK: binary.LittleEndian.Uint32(text[1:]),
				Failed: binary.LittleEndian.Uint32(text[5:]), Refused: binary.LittleEndian.Uint32(text[9:]),
			})
		}
		in.relay.Add(r, b)
		for _, row := range in.EndTick().Instances {
			for _, o := range row.Outcomes {
				if o.OK+o.Failed > outcome.MaxResultsPerClient*uint32(len(b.Instances)) || o.Compared > o.OK+o.Failed || o.ExpectedMilliFailures > 1000*uint64(o.Compared) || o.Reporters.Count() != 1 {
					t.Fatalf("instance %d: outcomes exceed the limits: %+v", row.Instance, o)
				}
			}
		}
	})
}
