//go:build slow

package e2e

import (
	"fmt"
	"strings"
	"testing"
)

func TestThirtyDeploysInARowUnderLoadFailNoRequest(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	l := w.startLoad("hello", "/", 8)
	for i := range 30 {
		w.must("deploy", "hello", "--env", fmt.Sprintf("ROUND=%d", i))
		l.more(20)
	}
	seen := l.end()
	if len(seen) != 31 {
		t.Errorf("31 revisions should have answered, %d have: %v", len(seen), seen)
	}
}

func TestARequestOfFortySecondsLivesAcrossAHandover(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.up()
	w.must("deploy", "hello", "--drain", "45s", "--", testapp)
	type answer struct {
		code int
		body string
		err  error
	}
	answers := make(chan answer, 1)
	go func() {
		code, body, _, err := w.tryGet("hello", "/sleep?for=40s")
		answers <- answer{code, body, err}
	}()
	eventually(t, "the request is at the instance", func() bool {
		return strings.Contains(w.must("logs", "hello").stdout, "GET /sleep")
	})

	w.must("deploy", "hello", "--env", "A=b")
	if _, body, _ := w.get("hello", "/"); !strings.HasPrefix(body, "hello-00002") {
		t.Errorf("the new revision should answer: %s", body)
	}
	a := <-answers
	if a.err != nil || a.code != 200 || !strings.HasPrefix(a.body, "hello-00001 slept") {
		t.Errorf("the old revision should have answered: %+v", a)
	}
}
