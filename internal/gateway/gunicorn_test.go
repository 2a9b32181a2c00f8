//go:build slow

package gateway_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

const countingApp = `
seen = []
def app(env, start):
    body = env["wsgi.input"].read()
    seen.append(body)
    start("200 OK", [("Content-Length", "1")])
    return [b"%d" % seen.count(body)]
`

// gunicorn closes a connection after 2 s of idleness. Each service has its own connection, and pauses
// for about that long between requests.
func TestGunicorn_KeepAliveExpiryFailsNoRequest(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	address := startServer(t, "app.py", countingApp, "gunicorn", "--threads", "4", "-b", "fd://3", "app:app")
	h := r.host("h1")
	var routes []routing.Route
	for i := range 40 {
		name := fmt.Sprint("s", i)
		h.offer(instance{ID: name, Service: name, Revision: revision(name, 1), Address: address}, 1)
		routes = append(routes, route(name, 1))
	}
	r.tables.publish(1, routes...)
	h.synced()
	var clients sync.WaitGroup
	for i, ro := range routes {
		clients.Go(func() {
			for n := range 6 {
				q := r.request("POST", ro.Service+".localhost", "/", strings.NewReader(fmt.Sprint(i, n)))
				if got := <-r.doAsync(t.Context(), q); got != "200 1" {
					t.Errorf("status and executions = %q", got)
				}
				<-time.After(1998*time.Millisecond + time.Duration(i)*100*time.Microsecond)
			}
		})
	}
	clients.Wait()
}
