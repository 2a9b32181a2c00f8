//go:build integration

package host_test

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/host"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestAProgramThatForksTwiceIsToldToStayInTheForeground(t *testing.T) {
	r := start(t)
	r.assign(t, service.Template{Command: []string{"python3", "-c", `
import os, time
if os.fork(): os._exit(0)
os.setsid()
if os.fork(): os._exit(0)
time.sleep(600)`}})
	in := r.awaitDetail(t, "python3 left its session (pid ")
	if !strings.HasSuffix(in.GetDetail(), "): run it in the foreground") && !strings.Contains(in.GetDetail(), "): run it in the foreground;") {
		t.Errorf("it is told %q", in.GetDetail())
	}
	if err := r.Stop(service.Stop{Slot: in.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	until(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	until(t, "no process", func() bool { return len(host.Carriers(in.GetId())) == 0 }) // a killed one takes its time on a busy machine
}

func TestARealProgramIsRunByItsNameInThePath(t *testing.T) {
	r := start(t)
	r.assign(t, service.Template{Command: []string{"python3", "-m", "http.server", "$(PORT)"}})
	in := r.awaitLive(t)
	if got := get(t, in.GetAddress(), "/"); !strings.Contains(got, "Directory listing") || strings.Contains(got, "<li>") {
		t.Errorf("its folder is not empty: %s", got)
	}
}
