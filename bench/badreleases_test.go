package main

import (
	"io"
	"testing"
	"time"
)

func TestReleaseResult_Count(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	var visits []*visit
	for i := range 8 {
		visits = append(visits, &visit{number: i, at: at(int64(i)), affected: i%2 == 0})
	}
	visits[0].failure = io.EOF // before the deploy
	visits[4].failure, visits[4].unsafe = io.EOF, true
	arrivals := map[int][]arrival{
		2: {{1, at(2)}},
		3: {{2, at(3)}, {1, at(3)}},
		4: {{2, at(4)}, {1, at(4)}},
		5: {{2, at(5)}},
		6: {{1, at(6)}},
	}
	var got releaseResult
	first := got.count(visits, arrivals, at(1))
	if want := (releaseResult{failed: 1, repeated: 1, affected: 1}); got.failed != want.failed || got.repeated != want.repeated || got.affected != want.affected || !first.Equal(at(3)) {
		t.Errorf("got %+v from %s, want %+v", got, first, want)
	}
}
