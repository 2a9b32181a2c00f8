package controller

import (
	"bytes"
	"crypto/rand"
	"io"
	"sync"
	"testing"
	"testing/synctest"
)

func TestManyIdentitiesThatAreMintedInOneInstantDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The first is the last that its instant has room for.
		last := bytes.NewReader(bytes.Repeat([]byte{0xff}, 10))
		c := New(nil, Config{DigestKey: "x", Rand: io.MultiReader(last, rand.Reader)})
		const each = 10_000
		var (
			minters sync.WaitGroup
			minted  [4][each]string
		)
		for i := range minted {
			minters.Go(func() {
				for n := range each {
					minted[i][n] = c.ids.next()
				}
			})
		}
		minters.Wait()
		seen := map[string]bool{}
		for _, some := range minted {
			for _, id := range some {
				if seen[id] {
					t.Fatalf("%s was minted twice", id)
				}
				seen[id] = true
			}
		}
	})
}
