package daemon

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/consul"
)

// consulAPI serves Consul's HTTP API on an agent. A nil *consulAPI does nothing.
type consulAPI struct {
	handler  *consul.Server
	server   *http.Server
	listener net.Listener
}

func checkConsulAPI(address string) error {
	if address == "" {
		return nil
	}
	return checkListenable(listenFlag{"--consul-api", address})
}

func openConsulAPI(p *process, address string, cfg consul.Config) (*consulAPI, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, listenError("--consul-api", address, err)
	}
	p.listenAddrs.Store(l.Addr().String(), nil)
	cfg.Metrics = p.ops.Registry()
	c := &consulAPI{handler: consul.New(cfg), listener: p.ops.InstrumentListener(l, "consul")}
	c.server = &http.Server{
		Handler: c.handler, ReadTimeout: 30 * time.Second, WriteTimeout: consul.MaxWait + time.Minute, IdleTimeout: consul.MaxWait,
		MaxHeaderBytes: 64 << 10, ErrorLog: slog.NewLogLogger(p.log.Handler(), slog.LevelDebug),
	}
	return c, nil
}

func (c *consulAPI) serve(ctx context.Context, tasks *taskGroup) {
	if c != nil {
		tasks.start(ctx, c.handler.Run, func(context.Context) error { return serveError("the Consul API", c.server.Serve(c.listener)) })
	}
}

func (c *consulAPI) close() error {
	if c == nil {
		return nil
	}
	err := c.server.Close()
	if closeErr := c.listener.Close(); !errors.Is(closeErr, net.ErrClosed) { // the server may not have started
		err = errors.Join(err, closeErr)
	}
	return err
}
