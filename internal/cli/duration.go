package cli

import (
	"fmt"
	"reflect"
	"time"

	"github.com/alecthomas/kong"
)

// parseDuration is like time.ParseDuration, but also accepts whole days and years, such as 7d.
func parseDuration(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if err != nil && (*retentionPeriod)(&d).UnmarshalText([]byte(text)) != nil {
		return 0, fmt.Errorf("invalid duration %q: use a number with a unit, such as 30s, 10m, 24h or 7d", text)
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

// waitFlag is a switch that may be followed by a time limit: --wait, --wait 2m or --wait=2m.
type waitFlag struct {
	set   bool
	limit time.Duration // zero if none was given
}

// IsBool tells the parser that the flag needs no value.
func (*waitFlag) IsBool() bool { return true }

// Decode consumes the next argument if it is a duration.
func (w *waitFlag) Decode(ctx *kong.DecodeContext) error {
	w.set = true
	next := ctx.Scan.Peek()
	text := fmt.Sprint(next.Value)
	if _, err := time.ParseDuration(text); err != nil && next.Type != kong.FlagValueToken {
		return nil
	}
	ctx.Scan.Pop()
	return (*positiveDuration)(&w.limit).UnmarshalText([]byte(text))
}
