package cli

import (
	"testing"
	"time"
)

func TestParseSince(t *testing.T) {
	now := time.Date(2030, 1, 2, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]time.Time{
		"90m":                       now.Add(-90 * time.Minute),
		"2030-01-02T12:00:00+01:00": now.Add(-time.Hour),
		"-5m":                       {},
		"yesterday":                 {},
	} {
		if got, err := parseSince(text, now); !got.Equal(want) || (err != nil) != want.IsZero() {
			t.Errorf("parseSince(%q) = %v, %v; want %v", text, got, err, want)
		}
	}
}
