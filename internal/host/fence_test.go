package host

import (
	"errors"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/view"
)

func TestFence_RejectsStaleEpoch(t *testing.T) {
	t.Parallel()
	at := func(inc string, n uint64, nonce string) view.Epoch {
		return view.Epoch{Incarnation: inc, Number: n, Nonce: nonce}
	}
	var f Fence
	for i, c := range []struct {
		e       view.Epoch
		wantErr error
		foreign bool
	}{
		{view.Epoch{}, errcode.Invalid, false},
		{at("a", 3, "x"), nil, false},
		{at("a", 3, "x"), nil, false},
		{at("a", 2, "w"), errcode.Superseded, false},
		{at("a", 3, "y"), errcode.Conflict, false},
		{at("a", 5, "z"), nil, false},
		{at("b", 1, "q"), nil, true},
		{at("a", 4, "s"), errcode.Superseded, false}, // a stale leader of the earlier incarnation
		{at("a", 5, "t"), errcode.Conflict, false},
		{at("b", 2, "r"), nil, false},
		{at("a", 6, "u"), nil, true}, // the earlier store was restored
		{at("b", 1, "q"), errcode.Superseded, false},
	} {
		v, err := f.Evaluate(c.e)
		if !errors.Is(err, c.wantErr) || (err == nil) != (c.wantErr == nil) {
			t.Fatalf("step %d, %v: %v, want %v", i, c.e, err, c.wantErr)
		}
		if err != nil {
			continue
		}
		if replaced := !f.Current.IsZero() && slices.Contains(v.Earlier, f.Current); replaced != c.foreign || v.Current != c.e {
			t.Fatalf("step %d, %v: %+v", i, c.e, v)
		}
		f = v
	}
}
