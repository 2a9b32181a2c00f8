package hostrpc

import (
	"context"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// A host is not trusted to keep its summary short.
const maxSummaryLines, maxSummaryLineBytes = 20, 1000

// RunSmokeTest runs a command without input in an instance, until it exits or ctx is done.
func (s *Server) RunSmokeTest(ctx context.Context, instance fleet.Instance, command []string) (result workload.SmokeTestResult, _ error) {
	session, err := s.OpenSession(ctx, instance.Host, &pb.SessionStart{
		Action: &pb.SessionStart_Exec{Exec: &pb.ExecCommand{Instance: instance.ID, Arguments: command}}, Summarize: true,
	})
	if err != nil {
		return result, err
	}
	defer session.Close()
	_ = session.Send(&pb.SessionInput{End: true}) // Recv returns the cause of a failure
	for {
		out, err := session.Recv()
		switch {
		case err != nil:
			return result, err
		case out.ExitCode != nil:
			result.ExitCode = int(out.GetExitCode())
			return result, nil
		case out.GetNotice() != "" && len(result.LastLines) < maxSummaryLines:
			line := out.GetNotice()
			result.LastLines = append(result.LastLines, strings.ToValidUTF8(line[:min(len(line), maxSummaryLineBytes)], ""))
		}
	}
}
