package controller

import (
	"bytes"
	"crypto/rand"
	"io"
	"sync"
	"testing"
	"testing/synctest"
)

func TestIDs_UniqueWithinOneInstant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The first ID has the maximum entropy value, so the next one overflows.
		last := bytes.NewReader(bytes.Repeat([]byte{0xff}, 10))
		c := NewForTest(nil, Config{Rand: io.MultiReader(last, rand.Reader)})
		const each = 10_000
		var (
			wg  sync.WaitGroup
			uid [4][each]string
		)
		for i := range uid {
			wg.Go(func() {
				for n := range each {
					uid[i][n] = c.ids.next()
				}
			})
		}
		wg.Wait()
		seen := map[string]bool{}
		for _, some := range uid {
			for _, id := range some {
				if seen[id] {
					t.Fatalf("duplicate ID %s", id)
				}
				seen[id] = true
			}
		}
	})
}
