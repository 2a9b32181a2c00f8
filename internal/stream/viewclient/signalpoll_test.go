package viewclient

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPoller_SkipsFailedAndOutdatedGateways(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		// Every gateway fails long polls, so the poller visits them all.
		sequences := map[string]int{"current:80": 7, "outdated:80": 6}
		dial := func(_ context.Context, _, address string) (net.Conn, error) {
			if address == "down:80" {
				return nil, errors.New("connection refused")
			}
			client, server := net.Pipe()
			go func() {
				defer server.Close()
				req, err := http.ReadRequest(bufio.NewReader(server))
				if address == "hanging:80" {
					<-ctx.Done()
				} else if err == nil && req.Host == signalHost && !req.URL.Query().Has("after") {
					fmt.Fprintf(server, "HTTP/1.0 200 OK\r\n\r\n{\"sequence\": %d}", sequences[address])
				}
			}()
			return client, nil
		}
		var got []uint64
		signalPoller{
			Gateways: func() []string { return []string{"current:80", "down:80", "hanging:80", "outdated:80"} },
			OnSignal: func(s federation.Signal) { got = append(got, s.Sequence) },
			Dial:     dial, Log: slog.New(slog.DiscardHandler),
		}.Run(ctx)
		if len(got) < 5 || !slices.IsSorted(got) || got[len(got)-1] != 7 {
			t.Errorf("sequences = %v, want several that end with 7 and never decrease", got)
		}
	})
}

func TestPoller_UsesTLSIfTheListenerRequiresIt(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS.ServerName == signalHost {
			fmt.Fprint(w, `{"sequence": 7}`)
		}
	}))
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	var got federation.Signal
	signalPoller{
		Gateways: func() []string { return []string{view.MTLSScheme + server.Listener.Addr().String()} },
		OnSignal: func(s federation.Signal) { got = s; cancel() }, Log: slog.New(slog.DiscardHandler),
	}.Run(ctx)
	if got.Sequence != 7 {
		t.Errorf("signal = %+v", got)
	}
}
