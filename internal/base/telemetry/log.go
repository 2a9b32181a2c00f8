// Package telemetry provides logging, metrics and the HTTP server for /healthz, /readyz, /metrics and
// /debug/pprof/.
package telemetry

import (
	"fmt"
	"io"
	"log/slog"

	"github.com/fairlead-platform/fairlead/internal/base/safetext"
)

// NewLogger returns a logger that writes to w. format is "text" (the default) or "json". level is
// "debug", "info" (the default), "warn" or "error".
func NewLogger(w io.Writer, format, level string) (*slog.Logger, error) {
	opts := &slog.HandlerOptions{ReplaceAttr: omitEmpty}
	if level != "" {
		var l slog.Level
		if err := l.UnmarshalText([]byte(level)); err != nil {
			return nil, fmt.Errorf("log level %q is not debug, info, warn or error", level)
		}
		opts.Level = l
	}
	switch format {
	case "", "text":
		return slog.New(slog.NewTextHandler(w, opts)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(safetext.JSONWriter{To: w}, opts)), nil
	default:
		return nil, fmt.Errorf("log format %q is not text or json", format)
	}
}

// omitEmpty drops attributes whose value is an empty string.
func omitEmpty(_ []string, a slog.Attr) slog.Attr {
	if a.Value.String() == "" {
		return slog.Attr{}
	}
	return a
}
