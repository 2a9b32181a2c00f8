//go:build slow

package e2e

import (
	"fmt"
	"strings"
	"testing"
)

func TestDeploy_ThirtyUnderLoadFailNoRequest(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--", testapp)
	l := w.startLoad("hello", "/", 8)
	for i := range 30 {
		w.must("deploy", "hello", "--env", fmt.Sprintf("ROUND=%d", i))
		l.waitMore(20)
	}
	seen := l.finish()
	if len(seen) != 31 {
		t.Errorf("%d revisions responded, want 31: %v", len(seen), seen)
	}
}

func TestDeploy_LongRequestSurvivesHandover(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	w.must("deploy", "hello", "--drain", "45s", "--", testapp)
	type result struct {
		code int
		body string
		err  error
	}
	results := make(chan result, 1)
	go func() {
		code, body, _, err := w.tryGet("hello", "/sleep?for=40s")
		results <- result{code, body, err}
	}()
	eventually(t, "the request reaches the instance", func() bool {
		return strings.Contains(w.must("logs", "hello").stdout, "GET /sleep")
	})

	w.must("deploy", "hello", "--env", "A=b")
	if _, body, _ := w.get("hello", "/"); !strings.HasPrefix(body, "hello-00002") {
		t.Errorf("response = %q, want hello-00002", body)
	}
	a := <-results
	if a.err != nil || a.code != 200 || !strings.HasPrefix(a.body, "hello-00001 slept") {
		t.Errorf("long request = %+v, want 200 from hello-00001", a)
	}
}
