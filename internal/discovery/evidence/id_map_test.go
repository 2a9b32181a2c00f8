package evidence

import (
	"testing"

	"pgregory.net/rapid"
)

func TestHandleMap_MatchesMapAndFreesPages(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var b IDMap[instanceBuffer]
		want := map[uint32]*instanceBuffer{}
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			h := rapid.SampledFrom([]uint32{0, 1, 1023, 1024, 5000, 100_000}).Draw(t, "handle")
			if rapid.Bool().Draw(t, "delete") {
				delete(want, h)
				b.Set(h, nil)
			} else {
				want[h] = &instanceBuffer{}
				b.Set(h, want[h])
			}
			for _, h := range []uint32{0, 1, 1023, 1024, 5000, 100_000, 1 << 30} {
				if b.Get(h) != want[h] {
					t.Fatalf("Get(%d) returned the wrong entry", h)
				}
			}
			n := 0
			for _, p := range b.pages {
				if p != nil {
					n += p.n
				}
			}
			if n != len(want) {
				t.Fatalf("pages hold %d entries, want %d", n, len(want))
			}
		}
		for h := range want {
			b.Set(h, nil)
		}
		for i, p := range b.pages {
			if p != nil {
				t.Fatalf("empty page %d was not freed", i)
			}
		}
	})
}
