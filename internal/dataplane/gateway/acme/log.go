package acme

import (
	"context"
	"log/slog"
	"maps"
	"slices"

	"go.uber.org/zap/zapcore"
)

// slogCore writes certmagic's zap logs to slog at debug level. The failures that matter are also
// returned as errors, and anonymous clients can provoke the others.
type slogCore struct{ log *slog.Logger }

func (c slogCore) Enabled(zapcore.Level) bool {
	return c.log.Enabled(context.Background(), slog.LevelDebug)
}

func (c slogCore) With(fields []zapcore.Field) zapcore.Core {
	return slogCore{c.log.With(slogArgs(fields)...)}
}

func (c slogCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return checked.AddCore(e, c)
}

func (c slogCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	c.log.Debug(e.Message, slogArgs(fields)...)
	return nil
}

func (slogCore) Sync() error { return nil }

func slogArgs(fields []zapcore.Field) (args []any) {
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(enc)
	}
	for _, key := range slices.Sorted(maps.Keys(enc.Fields)) {
		args = append(args, key, enc.Fields[key])
	}
	return args
}
