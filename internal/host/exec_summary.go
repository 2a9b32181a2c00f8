package host

import (
	"bytes"
	"strings"
	"sync"
)

const maxSummaryBytes, maxSummaryLines = 8 << 10, 10

// outputSummary keeps the end of a command's output.
type outputSummary struct {
	mu   sync.Mutex
	tail []byte
	cut  bool // the first line of tail is incomplete
}

func (s *outputSummary) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tail = append(s.tail, p...)
	if excess := len(s.tail) - maxSummaryBytes; excess > 0 {
		s.tail, s.cut = s.tail[excess:], true
	}
	return len(p), nil
}

// lastLines leaves out an incomplete line, which could begin within a secret and so escape redaction.
func (s *outputSummary) lastLines() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	whole := s.tail
	if s.cut {
		_, whole, _ = bytes.Cut(whole, []byte("\n"))
	}
	lines := strings.FieldsFunc(strings.ToValidUTF8(string(whole), "?"), func(c rune) bool { return c == '\n' })
	return lines[max(len(lines)-maxSummaryLines, 0):]
}
