package cli

import (
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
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

func TestLogReader_ResumesAtTheInstanceThatLagsMost(t *testing.T) {
	now := time.Now()
	r := &logReader{req: &fairleadv1.StreamLogsRequest{TailLines: 5}, printed: map[string]printedLine{
		"current": {written: now, arrived: now},
		"lagging": {written: now.Add(-time.Hour), arrived: now.Add(-time.Second)},
		"silent":  {written: now.Add(-48 * time.Hour), arrived: now.Add(-time.Hour)},
	}}
	r.resume()
	if want := now.Add(-time.Hour - resumeOverlap); r.req.GetTailLines() != 0 || !r.req.GetSince().AsTime().Equal(want) {
		t.Errorf("request = %v, want all lines since %v", r.req, want)
	}
}
