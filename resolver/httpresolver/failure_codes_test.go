package httpresolver_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestFailureCodes_ClassifyButDoNotRetry(t *testing.T) {
	for want, codes := range map[string][]uint32{"1 ok, 1 rejected, 3 failed": nil, "3 ok, 3 rejected, 1 failed": {404}} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			var requests atomic.Int32
			w.addInstance("a", func(w http.ResponseWriter, r *http.Request) {
				requests.Add(1)
				body, _ := io.ReadAll(r.Body)
				status, _ := strconv.Atoi(string(body))
				w.WriteHeader(status)
			})
			w.endpoints = append(w.endpoints, w.endpoints[0]) // a retry would reach the same server
			w.endpoints[1].ID = "b"
			w.server.Publish(view.Service{Name: "payments", Endpoints: w.endpoints, Attributes: view.Attributes{
				FailureCodes: view.FailureCodes{HTTP: codes},
			}})
			if err := w.r.Await(t.Context(), "payments"); err != nil {
				t.Fatal(err)
			}
			for _, status := range []int{404, 429, 429, 500} {
				if got, _, err := w.do(http.MethodPut, strconv.Itoa(status)); got != status || err != nil {
					t.Errorf("got %d, %v; want %d", got, err, status)
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
			defer cancel()
			err := w.server.AwaitOutcomes(ctx, func(got map[string]resolvertest.Outcomes) bool {
				a, b := got["a"], got["b"]
				return a.MaxLatency+b.MaxLatency == 0 &&
					fmt.Sprintf("%d ok, %d rejected, %d failed", a.OK+b.OK, a.ClientErrors+b.ClientErrors, a.Failed+b.Failed) == want
			})
			if err != nil || requests.Load() != 4 {
				t.Errorf("the server received %d requests, want 4: %v", requests.Load(), err)
			}
		})
	}
}
