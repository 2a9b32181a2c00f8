package cli

import (
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// parseDuration parses a flag's value, which is spelled as in a file.
func parseDuration(text string) (time.Duration, error) {
	d, err := userfile.Duration(text)
	if err != nil {
		return 0, fmt.Errorf("invalid duration %q: it %w", text, err)
	}
	return d, nil
}

// durationFlags makes every flag of type time.Duration use parseDuration.
func durationFlags() kong.Option {
	return kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
		token, err := ctx.Scan.PopValue("duration")
		if err != nil {
			return err
		}
		d, err := parseDuration(fmt.Sprint(token.Value))
		target.SetInt(int64(d))
		return err
	}))
}

// positiveDuration is a flag that rejects zero, because the API treats that as unset.
type positiveDuration time.Duration

// UnmarshalText parses the flag's value.
func (p *positiveDuration) UnmarshalText(text []byte) error {
	d, err := parseDuration(string(text))
	if err == nil && d <= 0 {
		return fmt.Errorf("invalid duration %q: it must be positive", text)
	}
	*p = positiveDuration(d)
	return err
}

// sinceFlag is the type of every --since: a duration before now, or an RFC 3339 time.
type sinceFlag struct {
	set bool
	age time.Duration
	at  time.Time // zero if an age was given
}

// UnmarshalText parses the flag's value.
func (s *sinceFlag) UnmarshalText(text []byte) error {
	if age, err := parseDuration(string(text)); err == nil && age >= 0 {
		*s = sinceFlag{set: true, age: age}
	} else if at, err := time.Parse(time.RFC3339, string(text)); err == nil {
		*s = sinceFlag{set: true, at: at}
	} else {
		return fmt.Errorf("invalid time %q: use a duration such as 15m or 7d, or a time such as 2030-01-02T15:04:05Z", text)
	}
	return nil
}

// timestamp returns the start of the period, or nil if the flag was omitted.
func (s sinceFlag) timestamp(now time.Time) *timestamppb.Timestamp {
	if !s.set {
		return nil
	}
	return timestamppb.New(now.Add(-s.period(now)))
}

// period returns the length of the period that ends now.
func (s sinceFlag) period(now time.Time) time.Duration {
	if s.at.IsZero() {
		return s.age
	}
	return now.Sub(s.at)
}

// waitFlag is the type of every --wait: --wait, --wait 2m or --wait=2m. The command waits for its result,
// and exits with ExitFailed after the limit. That never cancels the operation.
type waitFlag struct {
	set   bool
	limit time.Duration // zero selects the command's default
}

// IsBool tells the parser that the flag needs no value.
func (*waitFlag) IsBool() bool { return true }

// Decode consumes the next argument if it begins with a digit. A mistyped duration is thus an error,
// rather than an instance count or a command.
func (w *waitFlag) Decode(ctx *kong.DecodeContext) error {
	w.set = true
	next := ctx.Scan.Peek()
	text := fmt.Sprint(next.Value)
	if next.Type != kong.FlagValueToken && strings.IndexAny(text, "0123456789") != 0 {
		return nil
	}
	ctx.Scan.Pop()
	return (*positiveDuration)(&w.limit).UnmarshalText([]byte(text))
}

// expired reports whether a wait that began at start has reached the limit, if there is one.
func (w waitFlag) expired(start time.Time) bool { return w.limit > 0 && time.Since(start) > w.limit }
