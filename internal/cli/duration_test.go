package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
)

func TestDurationFlags(t *testing.T) {
	for text, want := range map[string]time.Duration{"90s": 90 * time.Second, "1h30m": 90 * time.Minute, "7d": 168 * time.Hour, "7": 0, "1.5d": 0} {
		var flags struct{ Optional *time.Duration }
		_, err := kong.Must(&flags, durationFlags()).Parse([]string{"--optional", text})
		if (err != nil) != (want == 0) || err == nil && *flags.Optional != want {
			t.Errorf("%s: got %v, %v; want %v", text, flags.Optional, err, want)
		}
	}
}

func TestFlags_AreConsistent(t *testing.T) {
	short := map[string]rune{"file": 'f', "follow": 'f', "yes": 'y', "quiet": 'q', "selector": 'l', "previous": 'p'}
	for _, n := range kong.Must(&commands{}).Model.Leaves(true) {
		for _, f := range n.Flags {
			if want, ok := short[f.Name]; ok && f.Short != want {
				t.Errorf("%s --%s has no short form -%c", n.Path(), f.Name, want)
			}
			if p := f.FormatPlaceHolder(); !f.IsBool() && (p == "D" || strings.HasPrefix(p, "STRING")) {
				t.Errorf("%s --%s has the unclear placeholder %s", n.Path(), f.Name, p)
			}
		}
	}
}

func TestWaitFlag_TakesAnOptionalDuration(t *testing.T) {
	for args, want := range map[string]waitFlag{
		"report":                {},
		"report --wait":         {set: true},
		"--wait report":         {set: true},
		"report --wait 2m":      {true, 2 * time.Minute},
		"--wait=2m report":      {true, 2 * time.Minute},
		"report --wait -- 2m":   {set: true},
		"report --wait 2m -- x": {true, 2 * time.Minute},
	} {
		var cmd struct {
			Name    string   `arg:""`
			Command []string `arg:"" optional:""`
			Wait    waitFlag
		}
		if _, err := kong.Must(&cmd).Parse(strings.Fields(args)); err != nil || cmd.Wait != want || cmd.Name != "report" {
			t.Errorf("%s: got %+v, %v; want %+v", args, cmd, err, want)
		}
	}
}
