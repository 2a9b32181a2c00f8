package table_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestBeginDryRun_ReadsTheNewestCommitAndItsOwnWrites(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.put(plain, "a", 1)
		f.write(f.Context(), f.store, plain, "b", new(2)) // as another replica would
		ctx, _ := f.BeginDryRun(f.Context())
		f.put(plain, "later", 1)
		f.write(ctx, f.DB, plain, "a", nil)
		f.increment(ctx, "b")
		f.expect(ctx, f.DB, allPlain, "[b=3]")
	})
}

// allocatedBy returns the average number of bytes that a call of f allocates.
func allocatedBy(f func()) uint64 {
	const calls = 1000
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range calls {
		f()
	}
	runtime.ReadMemStats(&after)
	return (after.TotalAlloc - before.TotalAlloc) / calls
}

// A list that took every staged write into account would make a large transaction quadratic.
func TestTxn_ListsOnlyTheWritesThatItNeeds(t *testing.T) {
	withFixture(t, func(f *fixture) {
		ctx, _ := f.BeginDryRun(f.Context())
		for i := range 1000 {
			f.increment(ctx, fmt.Sprint("s", i))
		}
		q := store.Query{Kind: plain.Name, Prefix: "s1", Limit: 1}
		f.expect(ctx, f.DB, q, "[s1=0]")
		if bytes := allocatedBy(func() { _, _, _ = f.List(ctx, q) }); bytes > 4<<10 {
			f.Errorf("a list of one record allocates %d bytes", bytes)
		}
	})
}
