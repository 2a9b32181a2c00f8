package routeclient_test

import (
	"bytes"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// logBuffer collects log output. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logBuffer) count(desc string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), desc)
}

func TestClient_ThrottlesConnectionFailureLogs(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	log := &logBuffer{}
	cfg := config(file(t), ln.Addr().String())
	cfg.Log = slog.New(slog.NewTextHandler(log, nil))
	startTime := time.Now()
	stop := run(t, open(t, cfg))
	for range 10 {
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if err := conn.Close(); err != nil {
			t.Fatal(err)
		}
	}
	stop()
	// On a slow machine the throttle interval may elapse.
	if n, peak := log.count("not receiving route updates; reconnecting"), 1+int(time.Since(startTime)/(10*time.Second)); n < 1 || n > peak {
		t.Errorf("10 attempts in %s left %d lines in the log", time.Since(startTime), n)
	}
}
