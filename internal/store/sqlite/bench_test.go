package sqlite

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
)

func benchStore(b *testing.B) *Store {
	return mustOpen(b, Options{Path: filepath.Join(b.TempDir(), "store.db")})
}

// benchWrite returns a 400-byte write to one of 1,000 documents.
func benchWrite(n int64) store.Transaction {
	w := store.Write{Key: store.Key{Kind: "thing", Name: fmt.Sprint(n % 1000)}, Unconditional: true, Body: fmt.Appendf(nil, `{"n":%d,"x":%q}`, n, strings.Repeat("x", 380))}
	return store.Transaction{ID: fmt.Sprintf("bench-%012d", n), Writes: []store.Write{w}}
}

func BenchmarkCommitsSingle(b *testing.B) {
	s := benchStore(b)
	n := int64(0)
	for b.Loop() {
		n++
		if _, err := s.Apply(b.Context(), benchWrite(n)); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "commits/s")
}

// BenchmarkCommitsGrouped measures group commit with concurrent callers.
func BenchmarkCommitsGrouped(b *testing.B) {
	for _, callers := range []int{8, 100} {
		b.Run(fmt.Sprintf("callers=%d", callers), func(b *testing.B) {
			s := benchStore(b)
			var n atomic.Int64
			var all sync.WaitGroup
			b.ResetTimer()
			for range callers {
				all.Go(func() {
					for i := n.Add(1); i <= int64(b.N); i = n.Add(1) {
						if _, err := s.Apply(b.Context(), benchWrite(i)); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			all.Wait()
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "commits/s")
		})
	}
}

// populatedStore returns a store with 10,000 documents of 400 bytes.
func populatedStore(b *testing.B) *Store {
	s := benchStore(b)
	for batch := range 10 {
		a := store.Transaction{ID: fmt.Sprint("fill-", batch)}
		for i := range 1000 {
			w := benchWrite(int64(i)).Writes[0]
			w.Name = fmt.Sprintf("%d-%d", batch, i)
			a.Writes = append(a.Writes, w)
		}
		if _, err := s.Apply(b.Context(), a); err != nil {
			b.Fatal(err)
		}
	}
	return s
}

func BenchmarkGet(b *testing.B) {
	s := populatedStore(b)
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		for i := 0; pb.Next(); i++ {
			if _, err := s.Get(b.Context(), store.Key{Kind: "thing", Name: fmt.Sprintf("%d-%d", i%10, i%1000)}); err != nil {
				b.Error(err)
				return
			}
		}
	})
}

func BenchmarkListOfTenThousand(b *testing.B) {
	s := populatedStore(b)
	for b.Loop() {
		if list, _, err := s.List(b.Context(), store.Query{Kind: "thing"}); err != nil || len(list) != 10_000 {
			b.Fatal(len(list), err)
		}
	}
}
