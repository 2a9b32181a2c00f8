package evidence

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// Segment is one archive file of health evidence, with a Tick for each second. It is stored as a JSON
// header line followed by the ticks, compressed and checksummed with zstd. Incarnation is the unique
// ID of the cluster's store.
type Segment struct {
	Incarnation string
	Instances   []InstanceRef
	Ticks       []Tick
}

// InstanceRef names the instance behind a numeric ID (Handle) in archived health evidence.
type InstanceRef struct {
	Handle  uint32 `json:"handle"`
	ID      string `json:"id"`
	Service string `json:"service"`
}

// segmentHeader is the first line of an archive file of health evidence. First and Last number the
// seconds that it covers, and Incarnation is the unique ID of the cluster's store.
type segmentHeader struct {
	Format      string        `json:"format"`
	Incarnation string        `json:"incarnation"`
	First       int64         `json:"first"`
	Last        int64         `json:"last"`
	Instances   []InstanceRef `json:"instances"`
}

const (
	format      = "fairlead evidence 5"
	maxSegment  = 256 << 20 // uncompressed bytes
	maxHeadLine = 64 << 20
)

// ErrSegment indicates an evidence file that is truncated, corrupt or in an unsupported format.
var ErrSegment = errors.New("invalid health data file")

// Encode writes the segment, which must have at least one tick.
func (s *Segment) Encode(w io.Writer) error {
	if len(s.Ticks) == 0 {
		return errors.New("cannot encode a segment without ticks")
	}
	h, err := json.Marshal(segmentHeader{format, s.Incarnation, s.Ticks[0].Number, s.Ticks[len(s.Ticks)-1].Number, s.Instances})
	if err != nil {
		return fmt.Errorf("cannot encode a segment: %w", err)
	}
	if _, err := w.Write(append(h, '\n')); err != nil {
		return fmt.Errorf("cannot write a segment: %w", err)
	}
	z, err := zstd.NewWriter(w, zstd.WithEncoderCRC(true), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return fmt.Errorf("cannot compress a segment: %w", err)
	}
	var b []byte
	for _, t := range s.Ticks {
		b = appendTick(b[:0], t)
		if _, err := z.Write(b); err != nil {
			return errors.Join(fmt.Errorf("cannot write a segment: %w", err), z.Close())
		}
	}
	if err := z.Close(); err != nil {
		return fmt.Errorf("cannot write a segment: %w", err)
	}
	return nil
}

// Decode reads a segment. The error wraps [ErrSegment] if the content is invalid.
func Decode(r io.Reader) (*Segment, error) {
	all, err := io.ReadAll(io.LimitReader(r, maxSegment))
	if err != nil {
		return nil, fmt.Errorf("cannot read a segment: %w", err)
	}
	line, packed, ok := bytes.Cut(all, []byte{'\n'})
	var h segmentHeader
	if !ok || len(line) > maxHeadLine || json.Unmarshal(line, &h) != nil || h.Format != format {
		return nil, fmt.Errorf("%w: missing or unsupported header, expected format %q", ErrSegment, format)
	}
	z, err := zstd.NewReader(bytes.NewReader(packed), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxSegment))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSegment, err)
	}
	defer z.Close()
	plain, err := io.ReadAll(z)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSegment, err)
	}
	s := &Segment{Incarnation: h.Incarnation, Instances: h.Instances}
	d := decoder{b: plain}
	for len(d.b) > 0 {
		s.Ticks = append(s.Ticks, d.tick())
		if d.bad {
			return nil, fmt.Errorf("%w: truncated tick data", ErrSegment)
		}
	}
	if len(s.Ticks) == 0 || s.Ticks[0].Number != h.First || s.Ticks[len(s.Ticks)-1].Number != h.Last {
		return nil, fmt.Errorf("%w: contents do not match the header's tick range %d to %d", ErrSegment, h.First, h.Last)
	}
	return s, nil
}

// appendTick appends the binary encoding of one second of health evidence to b.
func appendTick(b []byte, t Tick) []byte {
	b = append(binary.AppendVarint(b, t.Number), boolByte(t.NewLeader))
	b = binary.AppendUvarint(b, uint64(len(t.Rows)))
	for _, r := range t.Rows {
		b = binary.AppendUvarint(b, uint64(r.Instance))
		b = binary.AppendUvarint(b, uint64(len(r.Probes)))
		for _, p := range r.Probes {
			b = binary.AppendUvarint(b, uint64(p.Prober))
			b = append(b, byte(p.Result), boolByte(p.Suspect))
			b = binary.AppendUvarint(b, uint64(p.Count))
		}
		b = append(b, boolByte(r.Self != nil))
		if r.Self != nil {
			b = append(b, boolByte(r.Self.Ready), boolByte(r.Self.Draining))
			b = binary.AppendUvarint(b, uint64(len(r.Self.Dependencies)))
			for _, d := range r.Self.Dependencies {
				b = binary.AppendUvarint(b, uint64(d))
			}
		}
		b = binary.AppendUvarint(b, uint64(len(r.Outcomes)))
		for _, o := range r.Outcomes {
			b = append(b, o.Span)
			b = appendNumbers(b, uint64(o.OK), uint64(o.Failed), uint64(o.Compared), o.Expected)
			for _, s := range []outcome.Sketch{o.Reporters, o.Failing, o.Refused} {
				b = binary.LittleEndian.AppendUint64(b, uint64(s))
			}
			b = appendNumbers(b, o.Unanswered, o.PeerResults, o.PeerFailed)
			b = appendSources(b, o.Sources)
		}
		b = appendCallerFault(b, r.CallerFault)
		b = append(b, boolByte(r.Stats != nil))
		if s := r.Stats; s != nil {
			b = appendNumbers(b, uint64(s.Requests), uint64(s.Errors), s.BusyMicros, uint64(len(s.Latency)))
			b = appendNumbers(b, s.Latency...)
		}
	}
	return b
}

func appendNumbers[T uint32 | uint64](b []byte, numbers ...T) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// appendSources appends the binary encoding of each client identity's request counts to b.
func appendSources(b []byte, sources outcome.Sources) []byte {
	b = binary.AppendUvarint(b, uint64(len(sources)))
	for _, s := range sources {
		b = binary.AppendUvarint(b, uint64(len(s.Identity)))
		b = append(b, s.Identity...)
		b = appendNumbers(b, s.Results, s.Failed, s.Compared, s.Expected)
	}
	return b
}

// appendCallerFault appends the encoding of c, the failures blamed on callers, to b. c may be nil.
func appendCallerFault(b []byte, c *eligibility.CallerFault) []byte {
	if b = append(b, boolByte(c != nil)); c == nil {
		return b
	}
	b = append(b, boolByte(c.Revision))
	b = binary.AppendUvarint(b, uint64(len(c.Caller)))
	b = append(b, c.Caller...)
	b = binary.AppendUvarint(b, uint64(c.Results))
	return binary.AppendUvarint(b, uint64(c.Failed))
}

// boolByte encodes a bool as 1 or 0.
func boolByte(on bool) byte {
	if on {
		return 1
	}
	return 0
}

// decoder reads the output of appendTick. After an error it sets bad and returns zeros.
type decoder struct {
	b   []byte
	bad bool
}

// number reads an unsigned varint.
func (d *decoder) number() uint64 {
	n, size := binary.Uvarint(d.b)
	if size <= 0 {
		d.bad, d.b = true, nil
		return 0
	}
	d.b = d.b[size:]
	return n
}

func (d *decoder) bytes(n int) []byte {
	if len(d.b) < n {
		d.bad, d.b = true, nil
		return make([]byte, n)
	}
	out := d.b[:n]
	d.b = d.b[n:]
	return out
}

// count reads a list length, which cannot exceed the number of remaining bytes.
func (d *decoder) count() int {
	n := d.number()
	if n > uint64(len(d.b)) {
		d.bad, d.b = true, nil
		return 0
	}
	return int(n)
}

// tick reads one second of health evidence.
func (d *decoder) tick() (t Tick) {
	number, size := binary.Varint(d.b)
	if size <= 0 {
		d.bad, d.b = true, nil
		return t
	}
	d.b, t.Number = d.b[size:], number
	t.NewLeader = d.bytes(1)[0] == 1
	for range d.count() {
		t.Rows = append(t.Rows, d.row())
		if d.bad {
			break
		}
	}
	return t
}

// row reads one instance's health evidence.
func (d *decoder) row() TickRow {
	r := TickRow{Instance: uint32(d.number())}
	for range d.count() {
		p := eligibility.Probe{Prober: uint32(d.number())}
		two := d.bytes(2)
		p.Result, p.Suspect = eligibility.Result(two[0]), two[1] == 1
		p.Count = uint16(d.number())
		r.Probes = append(r.Probes, p)
	}
	if d.bytes(1)[0] == 1 {
		two := d.bytes(2)
		r.Self = &eligibility.SelfReport{Ready: two[0] == 1, Draining: two[1] == 1}
		for range d.count() {
			r.Self.Dependencies = append(r.Self.Dependencies, eligibility.Permille(d.number()))
		}
	}
	for range d.count() {
		o := outcome.Outcomes{Span: d.bytes(1)[0]}
		o.OK, o.Failed, o.Compared, o.Expected = uint32(d.number()), uint32(d.number()), uint32(d.number()), d.number()
		for _, s := range []*outcome.Sketch{&o.Reporters, &o.Failing, &o.Refused} {
			*s = outcome.Sketch(binary.LittleEndian.Uint64(d.bytes(8)))
		}
		o.Unanswered, o.PeerResults, o.PeerFailed = uint32(d.number()), uint32(d.number()), uint32(d.number())
		for range d.count() {
			s := outcome.Source{Identity: string(d.bytes(d.count()))}
			s.Results, s.Failed, s.Compared, s.Expected = d.number(), d.number(), d.number(), d.number()
			o.Sources = append(o.Sources, s)
		}
		r.Outcomes = append(r.Outcomes, o)
	}
	if d.bytes(1)[0] == 1 {
		r.CallerFault = &eligibility.CallerFault{Revision: d.bytes(1)[0] == 1, Caller: string(d.bytes(d.count()))}
		r.CallerFault.Results, r.CallerFault.Failed = uint32(d.number()), uint32(d.number())
	}
	if d.bytes(1)[0] == 1 {
		r.Stats = &outcome.Stats{Requests: uint32(d.number()), Errors: uint32(d.number())}
		r.Stats.BusyMicros = d.number()
		for range d.count() {
			r.Stats.Latency = append(r.Stats.Latency, d.number())
		}
	}
	return r
}
