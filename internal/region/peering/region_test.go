package peering

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestEnsure_RegionIsFixedAtFirstStart(t *testing.T) {
	for _, first := range []string{"eu", ""} {
		s := memory.Open(memory.Options{})
		defer s.Close()
		for _, requested := range []string{first, "", first} {
			if got, err := EnsureRegion(t.Context(), s, requested); got != first || err != nil {
				t.Errorf("Ensure(%q) = %q, %v; want %q", requested, got, err, first)
			}
			if _, err := EnsureRegion(t.Context(), s, "us"); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("changing the region from %q: %v", first, err)
			}
		}
	}
}
