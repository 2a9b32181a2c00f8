//go:build integration

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// innocent is a service whose second revision is on trial, and is not the cause of what goes wrong.
type innocent struct {
	*fixture
	name, dir   string
	baselinePID int // of its only instance
}

// tally counts responses by their status.
type tally map[int]int

// send makes requests from four clients, and checks that each gets the answer to its own.
func (s *innocent) send(n int, method, path string, header http.Header) tally {
	var clients sync.WaitGroup
	var mu sync.Mutex
	statuses := tally{}
	for client := range 4 {
		clients.Go(func() {
			for i := client; i < n; i += 4 {
				key := fmt.Sprint(method, i)
				req, _ := http.NewRequest(method, fmt.Sprint("http://", s.gateway, path, "key=", key), nil)
				req.Host, req.Header = s.name+".localhost", header
				resp, err := http.DefaultClient.Do(req)
				if err != nil {
					s.t.Error(err)
					return
				}
				io.Copy(io.Discard, resp.Body)
				resp.Body.Close()
				if got := resp.Header.Get("X-Key"); got != key {
					s.t.Errorf("the request %s got status %d for %q", key, resp.StatusCode, got)
				}
				mu.Lock()
				statuses[resp.StatusCode]++
				mu.Unlock()
			}
		})
	}
	clients.Wait()
	return statuses
}

// want checks that all requests get one status.
func (s *innocent) want(status, n int, path string) {
	s.t.Helper()
	if got := s.send(n, "GET", path, nil); got[status] != n {
		s.t.Errorf("%s: got %v, want only %d", path, got, status)
	}
}

// arrivals returns how often each request has reached an instance, by its key.
func (s *innocent) arrivals() (byKey map[string]int, total int) {
	text, _ := os.ReadFile(filepath.Join(s.dir, "arrivals"))
	byKey = map[string]int{}
	for key := range strings.FieldsSeq(string(text)) {
		byKey[key]++
		total++
	}
	return byKey, total
}

func (s *innocent) wantAttempts(most int) {
	s.t.Helper()
	if _, total := s.arrivals(); total > most {
		s.t.Errorf("the instances got %d requests, want at most %d", total, most)
	}
}

func (s *innocent) setOutage(on bool) {
	err := os.Remove(filepath.Join(s.dir, "outage"))
	if on {
		err = os.WriteFile(filepath.Join(s.dir, "outage"), nil, 0o600)
	}
	if err != nil && !os.IsNotExist(err) {
		s.t.Error(err)
	}
}

func (s *innocent) signalBaseline(signal syscall.Signal) {
	if err := syscall.Kill(s.baselinePID, signal); err != nil {
		s.t.Fatal(err)
	}
}

// The releases all run at once, on one gateway.
func TestRescue_DoesNoHarm(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	for name, c := range map[string]struct {
		baseline, release string // their variables
		run               func(*innocent)
	}{
		"flaky": {"FAIL_EVERY=10", "", func(s *innocent) {
			if got := s.send(400, "GET", "/?", nil); got[http.StatusOK] < 390 {
				s.t.Errorf("got %v", got)
			}
			s.send(400, "POST", "/?", nil)
			s.wantAttempts(900)
		}},
		"dependency-down": {"FEATURE=0s", "", func(s *innocent) {
			s.setOutage(true)
			s.want(http.StatusBadGateway, 400, "/new?")
			s.wantAttempts(500)
			s.send(100, "POST", "/new?", nil)
			s.setOutage(false)
		}},
		"dependency-flaps": {"FEATURE=0s", "", func(s *innocent) {
			for round := range 20 {
				s.setOutage(round%2 == 0)
				s.send(20, "GET", "/new?", nil)
			}
			s.wantAttempts(500)
		}},
		"new-endpoint": {"", "FEATURE=0s", func(s *innocent) {
			s.want(http.StatusOK, 100, "/new?")
			s.setOutage(true)
			s.want(http.StatusBadGateway, 100, "/new?")
			s.setOutage(false)
		}},
		"bad-instance": {"", "", func(s *innocent) {
			_, body, _ := s.get(s.name, "/")
			if got := s.send(200, "GET", "/?", http.Header{"X-Fail-On": {strings.Fields(body)[1]}}); got[http.StatusOK] != 200 {
				s.t.Errorf("got %v", got)
			}
		}},
		"slow-start": {"FEATURE=0s", "WARM_UP=3s", func(s *innocent) {
			s.want(http.StatusOK, 200, "/new?")
		}},
		"removed-page": {"FEATURE=0s", "FEATURE=removed", func(s *innocent) {
			s.want(http.StatusNotFound, 100, "/new?")
			s.wantAttempts(100)
		}},
		"login": {"", "LOGIN_ON=/account", func(s *innocent) {
			s.want(http.StatusUnauthorized, 100, "/account?")
			s.wantAttempts(100)
		}},
		"baseline-hangs": {"", "", func(s *innocent) {
			s.signalBaseline(syscall.SIGVTALRM)
			s.want(http.StatusOK, 100, "/?")
			s.wantAttempts(100)
		}},
		"baseline-dead": {"FEATURE=0s", "", func(s *innocent) {
			s.signalBaseline(syscall.SIGUSR2)
			s.setOutage(true)
			s.want(http.StatusBadGateway, 40, "/new?")
			s.setOutage(false)
			s.want(http.StatusOK, 100, "/new?")
		}},
		"baseline-broken": {"FEATURE=0s", "OUTAGE=/nonexistent", func(s *innocent) {
			s.setOutage(true)
			s.want(http.StatusOK, 100, "/new?")
			s.wantAttempts(100)
		}},
		"slow-on-both": {"", "", func(s *innocent) {
			s.want(http.StatusOK, 16, "/sleep?for=3s&")
			s.wantAttempts(16 + 4) // only until the gateway has seen how long they take
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &innocent{fixture: new(*w), name: name, dir: t.TempDir()}
			s.t = t
			deploy := func(variables string, args ...string) {
				for variable := range strings.FieldsSeq(variables) {
					args = append([]string{"--env", variable}, args...)
				}
				s.must(append([]string{"deploy", name}, args...)...)
			}
			deploy(c.baseline+" ARRIVALS="+filepath.Join(s.dir, "arrivals")+" OUTAGE="+filepath.Join(s.dir, "outage"), "--", testapp)
			eventually(t, "the baseline answers", func() bool {
				_, body, _ := s.get(name, "/pid")
				s.baselinePID, _ = strconv.Atoi(body)
				return s.baselinePID > 0
			})
			deploy(c.release+" VERSION=2", "--instances", "2")
			c.run(s)
			arrivals, _ := s.arrivals()
			for key, n := range arrivals {
				if n > 1 && strings.HasPrefix(key, "POST") {
					t.Errorf("%s was sent %d times", key, n)
				}
			}
			time.Sleep(3 * time.Second) // for a conviction to take effect
			answered := 0
			for range 20 {
				if _, _, header := s.get(name, "/"); header.Get("Fairlead-Revision") == name+"-00002" {
					answered++
				}
			}
			if history := s.must("rollout", "history", name).stdout; answered == 0 || strings.Contains(history, "rolled back") {
				t.Errorf("the release answers %d of 20 requests:\n%s", answered, history)
			}
		})
	}
}
