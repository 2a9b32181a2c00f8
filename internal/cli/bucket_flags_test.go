package cli

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func TestRetentionPeriod(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"36h": 36 * time.Hour, "7d": 7 * day, "1y": 366 * day, "5y": 1827 * day,
		"": 0, "7": 0, "d": 0, "0d": 0, "-1d": 0, "1.5d": 36 * time.Hour, "90m": 0, "30m": 0, "101y": 0,
	} {
		var got options.Period
		if err := got.UnmarshalText([]byte(text)); time.Duration(got) != want || (err == nil) != (want != 0) {
			t.Errorf("%q = %s, %v; want %s", text, time.Duration(got), err, want)
		}
	}
}
