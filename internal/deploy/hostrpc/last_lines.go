package hostrpc

import (
	"context"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// The limits of an excerpt, which is stored. A host is not trusted to keep to them.
const excerptLines, excerptLineBytes = 10, 300

// LastLines returns the last few lines that q selects on q.Hosts, shortened for display. It returns nothing if they
// cannot be read before ctx is done.
func (s *Server) LastLines(ctx context.Context, q workload.LogQuery) (lines []string) {
	q.Tail = excerptLines
	listed := func(host string) bool { return slices.Contains(q.Hosts, host) }
	err := s.readLogs(ctx, q, listed, func(batch workload.LogBatch) error {
		for _, l := range batch.Lines {
			lines = append(lines, strings.ToValidUTF8(l.Text[:min(len(l.Text), excerptLineBytes)], ""))
		}
		lines = lines[max(len(lines)-excerptLines, 0):]
		return nil
	})
	if err != nil {
		return nil
	}
	return lines
}
