package cli

import (
	"strings"
	"testing"
)

func TestCompletion_Candidates(t *testing.T) {
	p := startFakeServer(t)
	for _, line := range []string{"deploy web --no-wait -- server", "job deploy report -- report", "set queue/mail"} {
		if code, _, stderr := p.run(strings.Fields(line)...); code != ExitOK {
			t.Fatal(stderr)
		}
	}
	for line, want := range map[string]string{
		"roll":                         "rollback rollout",
		"refer":                        "", // hidden
		"help rollout p":               "pause",
		"-o json rollout p":            "pause",
		"up --log-l":                   "--log-level",
		"up --pprof --log-format ":     "json text",
		"get --output=y":               "--output=yaml",
		"auth context use ":            "local",
		"comp":                         "completion",
		"completion z":                 "zsh",
		"discovery gu":                 "guard",
		"restart ":                     "web",
		"logs ":                        "report web",
		"job run ":                     "report",
		"status w":                     "web",
		"status r":                     "region-signal report",
		"delete s":                     "secret/ sink/ source/",
		"set q":                        "queue/",
		"set queue/":                   "queue/mail",
		"set d":                        "default-access default-runtime drill-schedule",
		"get p":                        "peers pools previews probers",
		"get qu":                       "queues",
		"get queues ":                  "mail",
		"scale web --wait --no":        "--no-wait",
		"status web ":                  "",
		"--data /nonexistent restart ": "",
		"deploy web -- ./server --":    "",
	} {
		code, stdout, stderr := p.run(append([]string{"completion", "bash", "--"}, strings.Split(line, " ")...)...)
		var got []string
		for candidate := range strings.Lines(stdout) {
			got = append(got, strings.Fields(candidate)[0])
		}
		if code != ExitOK || strings.Join(got, " ") != want {
			t.Errorf("%q: exit code %d and %q, want %q\n%s", line, code, got, want, stderr)
		}
	}
}
