package hostrpc

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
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
		q := service.LogQuery{Hosts: []string{"a", "b", "disconnected", "stalled"}}
		err := s.Logs(t.Context(), q, func(b service.LogBatch) error {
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
