package hostrpc

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestLogs_MergesHostsAndNamesSkippedOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		for host, seconds := range map[string][]int64{"a": {1, 4}, "b": {2, 3, 5}, "stalled": nil} {
			c := s.addConn(fleet.Host{Name: host}, nil, 0)
			go func() {
				req, upload := s.findLogRequest((<-c.sendQueue).GetLog().GetId(), host)
				for i, second := range seconds {
					lines := []*pb.LogLine{{Time: timestamppb.New(time.Unix(second, 0))}}
					if err := req.deliver(upload, &pb.SendLogRequest{Lines: lines, CaughtUp: i == len(seconds)-1}); err != nil {
						t.Error(err)
					}
				}
			}()
		}
		var seconds []int64
		var skipped []string
		q := workload.LogQuery{Hosts: []string{"a", "b", "disconnected", "stalled"}}
		err := s.Logs(t.Context(), q, func(b workload.LogBatch) error {
			for _, l := range b.Lines {
				seconds = append(seconds, l.Time.Unix())
			}
			skipped = append(skipped, b.SkippedHosts...)
			return nil
		})
		if err != nil || !slices.Equal(seconds, []int64{1, 2, 3, 4, 5}) || !slices.Equal(skipped, q.Hosts[2:]) {
			t.Errorf("Logs = %v; sent times %v and skipped %v", err, seconds, skipped)
		}
	})
}

func TestLogs_WaitsOnlyForReachableHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		s.addConn(fleet.Host{Name: "silent1"}, nil, 0)
		s.addConn(fleet.Host{Name: "silent2"}, nil, 0)
		time.Sleep(fleet.UnreachableAfter)
		slow, start := s.addConn(fleet.Host{Name: "slow"}, nil, 0), time.Now()
		const delay = 2 * fleet.UnreachableAfter
		go func() {
			req, upload := s.findLogRequest((<-slow.sendQueue).GetLog().GetId(), "slow")
			for time.Since(start) < delay {
				time.Sleep(time.Second)
				slow.contact.lastSeen.Store(new(time.Now()))
			}
			_ = req.deliver(upload, &pb.SendLogRequest{CaughtUp: true}) // if it is too late, the host is skipped
		}()
		var skipped []string
		err := s.Logs(t.Context(), workload.LogQuery{Hosts: []string{"silent1", "slow"}}, func(b workload.LogBatch) error {
			skipped = append(skipped, b.SkippedHosts...)
			return nil
		})
		if took := time.Since(start); err != nil || !slices.Equal(skipped, []string{"silent1"}) || took > delay+time.Second {
			t.Errorf("Logs = %v after %v, and skipped %v", err, took, skipped)
		}
	})
}

func TestLogs_SearchesForAHostThatCannot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		for host, searched := range map[string]bool{"earlier": false, "current": true} {
			c := s.addConn(fleet.Host{Name: host}, nil, 0)
			go func() {
				req, upload := s.findLogRequest((<-c.sendQueue).GetLog().GetId(), host)
				for range 2 * logTimeout / time.Second { // a search may take longer than a read
					time.Sleep(time.Second)
					c.contact.lastSeen.Store(new(time.Now()))
				}
				lines := []*pb.LogLine{{Text: []byte(host + " match")}, {Text: []byte(host + " note")}}
				_ = req.deliver(upload, &pb.SendLogRequest{Lines: lines, CaughtUp: true, Searched: searched}) // if it fails, they are missing
			}()
		}
		var got []string
		err := s.Logs(t.Context(), workload.LogQuery{Grep: "mat?ch"}, func(b workload.LogBatch) error {
			for _, l := range b.Lines {
				got = append(got, l.Text)
			}
			return nil
		})
		if slices.Sort(got); err != nil || !slices.Equal(got, []string{"current match", "current note", "earlier match"}) {
			t.Errorf("Logs = %v; sent %q", err, got)
		}
	})
}

func TestLastLines_AsksOnlyTheListedHostsAndKeepsAShortEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		other, c := s.addConn(fleet.Host{Name: "other"}, nil, 0), s.addConn(fleet.Host{Name: "a"}, nil, 0)
		go func() {
			req, upload := s.findLogRequest((<-c.sendQueue).GetLog().GetId(), "a")
			lines := append(slices.Repeat([]*pb.LogLine{{Text: []byte("early")}}, 50), &pb.LogLine{Text: []byte("x" + strings.Repeat("é", 1000))})
			if err := req.deliver(upload, &pb.SendLogRequest{Lines: lines, CaughtUp: true}); err != nil {
				t.Error(err)
			}
		}()
		lines := s.LastLines(t.Context(), workload.LogQuery{Hosts: []string{"a"}})
		if len(lines) != excerptLines || lines[excerptLines-1] != "x"+strings.Repeat("é", excerptLineBytes/2-1) || len(other.sendQueue) > 0 {
			t.Errorf("got %q, and sent %d messages to another host", lines, len(other.sendQueue))
		}
	})
}
