package timeline

import (
	"cmp"
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// series holds one subject's records of one resolution, in any order. They stay encoded, because a region has millions.
// Each is preceded by its period's start and its length. Existing bytes never change, so a copy of the slice is a snapshot.
type series []byte

func (s series) with(start int64, record []byte) series {
	s = binary.AppendVarint(s, start)
	s = binary.AppendUvarint(s, uint64(len(record)))
	return append(s, record...)
}

func (s series) all(yield func(start int64, record []byte) bool) {
	for len(s) > 0 {
		start, n := binary.Varint(s)
		length, m := binary.Uvarint(s[n:])
		record := s[n+m:][:length]
		if s = s[n+m+len(record):]; !yield(start, record) {
			return
		}
	}
}

// since returns a copy without the periods that start before cutoff.
func (s series) since(cutoff int64) (kept series) {
	for start, record := range s.all {
		if start >= cutoff {
			kept = kept.with(start, record)
		}
	}
	return slices.Clone(kept) // without spare capacity
}

// period is a decoded record, and the Unix time at which its period starts.
type period struct {
	start int64
	*pb.TimelineRecord
}

// decode returns the selected periods, oldest first.
func (s series) decode(selects func(start int64) bool) (out []period) {
	for start, encoded := range s.all {
		if !selects(start) {
			continue
		}
		if record := new(pb.TimelineRecord); proto.Unmarshal(encoded, record) == nil { // its file had a valid checksum
			out = append(out, period{start, record})
		}
	}
	slices.SortStableFunc(out, comparePeriods)
	return out
}

func comparePeriods(a, b period) int { return cmp.Compare(a.start, b.start) }
