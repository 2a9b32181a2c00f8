package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/api"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// mustRunInTerminal runs a command that must succeed in a pseudo-terminal and returns its output.
func (p *fakeServer) mustRunInTerminal(t *testing.T, args ...string) string {
	t.Helper()
	code, text := p.runInTerminal(t, args...)
	if code != ExitOK {
		t.Fatalf("exit code %d: %s", code, text)
	}
	return text
}

func (p *fakeServer) runInTerminal(t *testing.T, args ...string) (code int, text string) {
	t.Helper()
	ptmx, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer ptmx.Close()
	if err := unix.IoctlSetPointerInt(int(ptmx.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(int(ptmx.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	output := make(chan string)
	go func() {
		text, _ := io.ReadAll(ptmx) // a closed terminal returns EIO, not EOF
		output <- string(text)
	}()
	code = Run(context.Background(), Env{
		Args: append([]string{"--data", p.data}, args...), Stdout: tty, Stderr: tty, Getenv: func(string) string { return "" }, Roles: noRoles{},
	})
	if err := tty.Close(); err != nil {
		t.Error(err)
	}
	return code, strings.ReplaceAll(<-output, "\r\n", "\n")
}

func TestDrill_RequiresConfirmation(t *testing.T) {
	devNull, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer devNull.Close()
	oldStdin := os.Stdin
	os.Stdin = devNull
	defer func() { os.Stdin = oldStdin }()
	p, drills := startFakeServer(t), &fakeDrills{}
	p.config.Drills = drills
	p.setHandler(api.New(p.config).Handler())
	code, text := p.runInTerminal(t, "cluster", "drill", "control-plane")
	if code != ExitInvalid || !strings.Contains(text, "Start the drill? Type yes: ") || !strings.Contains(text, "drill not started") {
		t.Errorf("exit code %d: %s", code, text)
	}
	if !strings.Contains(text, "NoView") {
		t.Errorf("output lacks the NoView warning: %s", text)
	}
	if drills.started {
		t.Error("the drill started without confirmation")
	}
}

// fakeDrills records whether a drill was started.
type fakeDrills struct {
	api.Drills
	started bool
}

func (*fakeDrills) Prepare(time.Duration) (int, alert.List, error) {
	return 3, alert.List{{Reason: "NoView"}}, nil
}

func (d *fakeDrills) Start(context.Context, time.Duration) error {
	d.started = true
	return nil
}

func TestLogs_EscapesOnlyOnTerminal(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	if code, _, stderr := p.run("deploy", "hello", "--", "python3"); code != ExitOK {
		t.Fatal(stderr)
	}
	line := "\x1b[2J\x1b]0;title\x07\x1b[31mred\x1b[0m \u009b1A\rover"
	p.mustDo(t, "log", "01ABC", line)
	got := p.mustRunInTerminal(t, "logs", "hello", "--instance", "01ABC")
	if want := `\x1b[2J\x1b]0;title\x07` + "\x1b[31mred\x1b[0m" + ` \u009b1A\x0dover` + "\x1b[0m\n"; got != want {
		t.Errorf("terminal output = %q, want %q", got, want)
	}
	if _, piped, _ := p.run("logs", "hello", "--instance", "01ABC"); piped != line+"\n" {
		t.Errorf("piped output = %q, want the line unchanged", piped)
	}
}

func TestTerminal_EscapesAllOutput(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	const hostile = "\x1b]52;c;AAAA\x07\u009b2J\u202e"
	if code, _, stderr := p.run("deploy", "hello", "--env", "A="+hostile, "--", "python3", hostile); code != ExitOK {
		t.Fatal(stderr)
	}
	p.mustDo(t, "log", "01ABC", hostile)
	for _, command := range []string{"logs", "get", "status", "explain", "events"} {
		for _, format := range []string{"table", "json", "yaml"} {
			_, inTerminal := p.runInTerminal(t, command, "hello", "-o", format)
			_, piped, _ := p.run(command, "hello", "-o", format)
			if command == "logs" && format == "table" { // a pipe gets the program's own bytes
				piped = ""
			}
			if got := colorSequence.ReplaceAllString(inTerminal, "") + piped; sanitize(got) != got {
				t.Errorf("%s -o %s printed %q", command, format, got)
			}
		}
	}
}

func TestPrinter_KeepsUsersTextInItsPlace(t *testing.T) {
	const hostile = "a\tb\nforged \x1b[31m\x7f\u0085\u009b\u2028\u202e\u200f é👩"
	for _, format := range []string{"json", "yaml"} {
		var out strings.Builder
		if err := newPrinter(Env{Stdout: &out}, format).printValue(map[string]string{"value": hostile, "mark": "\u202e"}); err != nil {
			t.Fatal(err)
		}
		var got map[string]string
		if err := yaml.Unmarshal([]byte(out.String()), &got); err != nil || got["value"] != hostile || sanitize(out.String()) != out.String() {
			t.Errorf("%s: %q reads as %q, %v", format, &out, got, err)
		}
	}
	var out strings.Builder
	p := newPrinter(Env{Stdout: &out}, "table")
	p.printTable("NAME VALUE", [][]string{{hostile, "x"}})
	p.field("name", hostile)
	printSettingChange(p, hostile, "", hostile)
	if text := out.String(); strings.Count(text, "\n") != 4 || strings.Contains(text, "\t") || sanitize(text) != text {
		t.Errorf("printed %q, want four plain lines", text)
	}
}

func TestSanitize_KeepsOnlyColorsAndEmphasis(t *testing.T) {
	for parameters, kept := range map[string]bool{
		"": true, "0": true, "01;31": true, "39;49;00": true, "38;5;8": true, "1;48;2;8;8;8": true,
		"8": false, "08": false, "31;8": false, "38;5;1;8": false, "5": false,
	} {
		sequence := "\x1b[" + parameters + "m"
		if got := sanitizeAroundColors(sequence); (got == sequence) != kept {
			t.Errorf("%q becomes %q", sequence, got)
		}
	}
}

func TestSanitize_EscapesControlCharacters(t *testing.T) {
	for text, want := range map[string]string{
		"plain, with ümlauts\tand\nlines": "plain, with ümlauts\tand\nlines",
		"\x1b[31mred\x00\x7f":             `\x1b[31mred\x00\x7f`,
		"\u202egnp.exe":                   `\u202egnp.exe`,
		"lone \x9b":                       "lone \ufffd",
		"not \xff UTF-8 \x1b":             "not \ufffd UTF-8 " + `\x1b`,
	} {
		if got := sanitize(text); got != want {
			t.Errorf("sanitize(%q) = %q, want %q", text, got, want)
		}
	}
}
