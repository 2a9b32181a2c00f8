package hosttest

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// QuickExit is a GORACE value that disables the race detector's one-second sleep at exit.
const QuickExit = "atexit_sleep_ms=0"

// programArg is the argument that makes a test binary run a Program instead of its tests.
const programArg = "hosttest-program"

// Additional programs for tests that run real processes.
const (
	Prints         Program = "prints"          // logs each request
	Loopback6      Program = "loopback-6"      // listens on [::1] only
	IgnoresSIGTERM Program = "ignores-sigterm" // must be stopped with SIGKILL
	Env            Program = "env"             // responds with its environment, IDs and directory
	FloodsLog      Program = "floods"          // writes output as fast as possible
	OtherLoopback  Program = "other-loop"      // listens on 127.0.0.2 only
	FlapsReadiness Program = "flaps-readiness" // returns 503 for every second request to /ready
	ClosesListener Program = "closes-listener" // stops listening after a request to /close
	BlocksRequests Program = "blocks-requests" // blocks /keep until /release is requested
)

// Main runs a Program and exits if the test binary was started as one, and otherwise returns. Tests
// that run real instances must call it first in TestMain.
func Main() {
	if len(os.Args) < 3 || os.Args[1] != programArg {
		return
	}
	if err := runProgram(Program(os.Args[2])); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// TemplateOf returns the command and environment that make the current test binary run program p.
func TemplateOf(p Program) workload.Template {
	if p == Missing {
		return workload.Template{Command: []string{"no-such-command-anywhere"}}
	}
	self, err := os.Executable()
	if err != nil {
		panic(fmt.Sprintf("cannot find the test binary: %v", err))
	}
	return workload.Template{
		Command: []string{self, programArg, string(p), "$(PORT)"},
		Env:     map[string]string{"GORACE": QuickExit},
	}
}

func runProgram(p Program) error {
	port := os.Args[3]
	if p == IgnoresSIGTERM {
		signal.Ignore(syscall.SIGTERM)
	}
	switch p {
	case NeverListens:
		fmt.Println("I do not listen")
		time.Sleep(24 * time.Hour) // the runtime could take an empty select for a deadlock
	case WrongPort:
		return serve("127.0.0.1:0", "hello")
	case Loopback6:
		return serve("[::1]:"+port, "hello")
	case OtherLoopback:
		return serve("127.0.0.2:"+port, "hello")
	case Exits:
		time.AfterFunc(200*time.Millisecond, func() {
			fmt.Println("these are my last words")
			os.Exit(3)
		})
	case FloodsLog:
		go floodStdout()
	}
	return serve("127.0.0.1:"+port, p)
}

func floodStdout() {
	for i := 0; ; i++ {
		fmt.Println("line", strconv.Itoa(i), "of filler output, written continuously to fill the log")
	}
}

// serve runs an HTTP server on addr that behaves as test program p.
func serve(addr string, p Program) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	var readyChecks atomic.Int64
	release := make(chan struct{})
	err = http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/unready":
			http.Error(w, "not yet", http.StatusServiceUnavailable)
		case p == FlapsReadiness && r.URL.Path == "/ready" && readyChecks.Add(1)%2 == 0:
			http.Error(w, "not now", http.StatusServiceUnavailable)
		case p == ClosesListener && r.URL.Path == "/close":
			l.Close()
			writeGreeting(w)
		case p == BlocksRequests && r.URL.Path == "/keep":
			w.WriteHeader(http.StatusOK)
			_ = http.NewResponseController(w).Flush()
			<-release
		case p == BlocksRequests && r.URL.Path == "/release":
			close(release)
			writeGreeting(w)
		case p == Prints:
			fmt.Println("request", r.URL.Path)
			writeGreeting(w)
		case p == Env:
			dir, _ := os.Getwd()
			fmt.Fprintf(w, "uid=%d\ngid=%d\ncwd=%s\n", os.Getuid(), os.Getgid(), dir)
			groups, _ := os.Getgroups()
			fmt.Fprintln(w, "groups", groups)
			for _, kv := range os.Environ() {
				fmt.Fprintln(w, kv)
			}
		default:
			writeGreeting(w)
		}
	}))
	if p == ClosesListener {
		time.Sleep(time.Hour)
	}
	return err
}

func writeGreeting(w io.Writer) { fmt.Fprintf(w, "hello from %d\n", os.Getpid()) }
