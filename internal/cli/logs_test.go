package cli

import (
	"testing"
	"time"
)

func TestSinceFlag(t *testing.T) {
	now := time.Date(2030, 1, 2, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]time.Time{
		"90m":                       now.Add(-90 * time.Minute),
		"2030-01-02T12:00:00+01:00": now.Add(-time.Hour),
		"2d":                        now.Add(-48 * time.Hour),
		"-5m":                       {},
		"yesterday":                 {},
	} {
		var since sinceFlag
		err := since.UnmarshalText([]byte(text))
		if got := since.timestamp(now).AsTime(); (err != nil) != want.IsZero() || err == nil && (!got.Equal(want) || since.period(now) != now.Sub(want)) {
			t.Errorf("--since %s = %v, %v; want %v", text, got, err, want)
		}
	}
}
