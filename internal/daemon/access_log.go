package daemon

import (
	"fmt"
	"io"
	"log/slog"
	"os"
)

// accessLog is the destination of a gateway's request log. The zero value disables the log.
type accessLog struct {
	logger *slog.Logger
	file   *os.File // nil for standard output
}

func openAccessLog(path string, stdout io.Writer) (accessLog, error) {
	switch path {
	case "":
		return accessLog{}, nil
	case "-":
		return accessLog{logger: slog.New(slog.NewJSONHandler(stdout, nil))}, nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o640)
	if err != nil {
		return accessLog{}, fmt.Errorf("cannot open --access-log: %w", err)
	}
	return accessLog{slog.New(slog.NewJSONHandler(f, nil)), f}, nil
}

func (l accessLog) close() {
	if l.file != nil {
		_ = l.file.Close() // writes are unbuffered
	}
}
