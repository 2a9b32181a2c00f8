package evidence

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// InstanceRef names the instance behind a numeric ID in archived health evidence.
type InstanceRef struct {
	NumericID   uint32
	ID, Service string
}

// segmentHeader is the first line of an archive file. First and Last are tick numbers.
type segmentHeader struct {
	Format      string `json:"format"`
	Incarnation string `json:"incarnation"`
	First       int64  `json:"first"`
	Last        int64  `json:"last"`
}

const (
	fileFormat     = "fairlead evidence 8"
	maxFileBytes   = 256 << 20 // limits an archive file's size, before and after decompression
	maxHeaderBytes = 4 << 10
)

// ErrInvalidFile indicates an archive file that is truncated, corrupt or in an unsupported format.
var ErrInvalidFile = errors.New("invalid health data file")

// encodedTick is a [Tick] in its stored form, which takes a fraction of the memory and has no pointers
// for the garbage collector to follow.
type encodedTick struct {
	number int64
	data   []byte // immutable
}

func (t encodedTick) decode() Tick { return (&decoder{b: t.data}).readTick() }

// encodeSegment returns an archive file of evidence: a JSON header line followed by the instances and
// the ticks, compressed and checksummed with zstd. ticks must not be empty.
func encodeSegment(incarnation string, instances []InstanceRef, ticks []encodedTick) ([]byte, error) {
	var b bytes.Buffer
	err := json.NewEncoder(&b).Encode(segmentHeader{fileFormat, incarnation, ticks[0].number, ticks[len(ticks)-1].number})
	z, zstdErr := zstd.NewWriter(nil, zstd.WithEncoderCRC(true), zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err = cmp.Or(err, zstdErr); err != nil {
		return nil, err
	}
	names := binary.AppendUvarint(nil, uint64(len(instances)))
	for _, x := range instances {
		names = appendText(appendText(appendUvarints(names, x.NumericID), x.ID), x.Service)
	}
	size := len(names)
	for _, t := range ticks {
		size += len(t.data)
	}
	z.ResetContentSize(&b, int64(size)) // lets a reader allocate once
	_, err = z.Write(names)
	for i := 0; i < len(ticks) && err == nil; i++ {
		_, err = z.Write(ticks[i].data)
	}
	err = errors.Join(err, z.Close())
	return b.Bytes(), err
}

// segmentReader decodes an archive file, whose checksum is verified, one tick at a time.
type segmentReader struct {
	segmentHeader
	names, body []byte // the encoded instances and ticks
	err         error  // set if an iteration over the ticks found invalid content
}

var errTruncated = fmt.Errorf("%w: contents are truncated", ErrInvalidFile)

func openSegment(r io.Reader) (*segmentReader, error) {
	all, err := io.ReadAll(io.LimitReader(r, maxFileBytes))
	if err != nil {
		return nil, fmt.Errorf("cannot read file contents: %w", err)
	}
	line, packed, ok := bytes.Cut(all, []byte{'\n'})
	s := &segmentReader{}
	if !ok || len(line) > maxHeaderBytes || json.Unmarshal(line, &s.segmentHeader) != nil || s.Format != fileFormat {
		return nil, fmt.Errorf("%w: missing or unsupported header, expected format %q", ErrInvalidFile, fileFormat)
	}
	z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxFileBytes))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidFile, err)
	}
	defer z.Close()
	if s.names, err = z.DecodeAll(packed, nil); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidFile, err)
	}
	d := decoder{b: s.names}
	for range d.readLength() {
		d.readUvarint()
		d.readBytes(d.readLength())
		d.readBytes(d.readLength())
	}
	if s.body = d.b; d.failed {
		return nil, errTruncated
	}
	return s, nil
}

func (s *segmentReader) instances() iter.Seq[InstanceRef] {
	return func(yield func(InstanceRef) bool) {
		d := decoder{b: s.names}
		for range d.readLength() {
			if !yield(InstanceRef{uint32(d.readUvarint()), d.readText(), d.readText()}) {
				return
			}
		}
	}
}

func (s *segmentReader) ticks() iter.Seq[Tick] {
	return func(yield func(Tick) bool) {
		d, n, last := decoder{b: s.body}, 0, int64(0)
		for ; len(d.b) > 0; n++ {
			t := d.readTick()
			if d.failed {
				s.err = errTruncated
				return
			}
			if n == 0 && t.Number != s.First {
				break
			}
			if last = t.Number; !yield(t) {
				return
			}
		}
		if n == 0 || last != s.Last {
			s.err = fmt.Errorf("%w: contents do not match the header, which lists records %d to %d", ErrInvalidFile, s.First, s.Last)
		}
	}
}

func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// appendTick appends the binary encoding of one tick of health evidence to b.
func appendTick(b []byte, t Tick) []byte {
	b = append(binary.AppendVarint(b, t.Number), boolByte(t.NewLeader))
	b = binary.AppendUvarint(b, uint64(len(t.Instances)))
	for _, r := range t.Instances {
		b = appendUvarints(b, uint64(r.Instance), uint64(len(r.Probes)))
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
			b = appendUvarints(b, uint64(o.OK), uint64(o.Failed), uint64(o.Compared), o.ExpectedMilliFailures)
			for _, s := range []outcome.ClientSet{o.Reporters, o.Failing, o.Refused} {
				b = binary.LittleEndian.AppendUint64(b, uint64(s))
			}
			b = appendUvarints(b, o.Unanswered, o.PeerResults, o.PeerFailed)
			b = binary.AppendUvarint(b, uint64(len(o.TopFailingClients)))
			for _, s := range o.TopFailingClients {
				b = appendUvarints(appendText(b, s.Identity), s.Results, s.Failed, s.Compared, s.ExpectedMilliFailures)
			}
		}
		b = appendLatency(b, r.Latency)
		b = append(b, boolByte(r.CallerFault != nil))
		if c := r.CallerFault; c != nil {
			b = append(b, boolByte(c.Revision))
			b = appendUvarints(appendText(b, c.Caller), c.Results, c.Failed)
		}
		b = append(b, boolByte(r.Stats != nil))
		if s := r.Stats; s != nil {
			b = appendUvarints(b, uint64(s.Requests), uint64(s.Errors), s.BusyMicros, uint64(s.Overdue), uint64(s.ClientErrors), uint64(len(s.Latency)))
			b = appendUvarints(b, s.Latency...)
		}
	}
	return b
}

func appendUvarints[T uint32 | uint64](b []byte, numbers ...T) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

func appendLatency(b []byte, records []outcome.Latency) []byte {
	b = binary.AppendUvarint(b, uint64(len(records)))
	for _, x := range records {
		b = append(b, x.Seconds, boolByte(x.OtherZones), boolByte(x.Newer), boolByte(x.SoleClient))
		b = binary.AppendUvarint(b, uint64(len(x.Own)))
		for _, s := range x.Own {
			b = appendUvarints(append(b, s.Bucket), uint64(s.FromGateways), uint64(s.FromOthers), uint64(s.Reporters))
		}
		b = appendUvarints(binary.AppendUvarint(b, uint64(len(x.Peers))), x.Peers...)
	}
	return b
}

func boolByte(on bool) byte {
	if on {
		return 1
	}
	return 0
}

// decoder reads the output of appendTick. After an error it sets failed and returns zeros.
type decoder struct {
	b      []byte
	failed bool
}

func (d *decoder) readUvarint() uint64 {
	n, size := binary.Uvarint(d.b)
	if size <= 0 {
		d.failed, d.b = true, nil
		return 0
	}
	d.b = d.b[size:]
	return n
}

func (d *decoder) readBytes(n int) []byte {
	if len(d.b) < n {
		d.failed, d.b = true, nil
		return make([]byte, n)
	}
	out := d.b[:n]
	d.b = d.b[n:]
	return out
}

func (d *decoder) readText() string { return string(d.readBytes(d.readLength())) }

// readList reads the length of a list and makes room for it in *list.
func readList[S ~[]T, T any](d *decoder, list *S) int {
	const maxReserved = 1 << 16 // the length is not trusted
	n := d.readLength()
	*list = slices.Grow(*list, min(n, maxReserved))
	return n
}

// readLength reads a list length, which cannot exceed the number of remaining bytes.
func (d *decoder) readLength() int {
	n := d.readUvarint()
	if n > uint64(len(d.b)) {
		d.failed, d.b = true, nil
		return 0
	}
	return int(n)
}

func (d *decoder) readTick() (t Tick) {
	number, size := binary.Varint(d.b)
	if size <= 0 {
		d.failed, d.b = true, nil
		return t
	}
	d.b, t.Number = d.b[size:], number
	t.NewLeader = d.readBytes(1)[0] == 1
	for range readList(d, &t.Instances) {
		t.Instances = append(t.Instances, d.readInstanceEvidence())
		if d.failed {
			break
		}
	}
	return t
}

func (d *decoder) readInstanceEvidence() InstanceEvidence {
	r := InstanceEvidence{Instance: uint32(d.readUvarint())}
	for range readList(d, &r.Probes) {
		p := eligibility.Probe{Prober: uint32(d.readUvarint())}
		two := d.readBytes(2)
		p.Result, p.Suspect = eligibility.ProbeResult(two[0]), two[1] == 1
		p.Count = uint16(d.readUvarint())
		r.Probes = append(r.Probes, p)
	}
	if d.readBytes(1)[0] == 1 {
		two := d.readBytes(2)
		r.Self = &eligibility.SelfReport{Ready: two[0] == 1, Draining: two[1] == 1}
		for range d.readLength() {
			r.Self.Dependencies = append(r.Self.Dependencies, eligibility.Permille(d.readUvarint()))
		}
	}
	for range d.readLength() {
		o := outcome.Outcomes{Span: d.readBytes(1)[0]}
		o.OK, o.Failed, o.Compared, o.ExpectedMilliFailures = uint32(d.readUvarint()), uint32(d.readUvarint()), uint32(d.readUvarint()), d.readUvarint()
		for _, s := range []*outcome.ClientSet{&o.Reporters, &o.Failing, &o.Refused} {
			*s = outcome.ClientSet(binary.LittleEndian.Uint64(d.readBytes(8)))
		}
		o.Unanswered, o.PeerResults, o.PeerFailed = uint32(d.readUvarint()), uint32(d.readUvarint()), uint32(d.readUvarint())
		for range d.readLength() {
			s := outcome.ClientFailures{Identity: d.readText()}
			s.Results, s.Failed, s.Compared, s.ExpectedMilliFailures = d.readUvarint(), d.readUvarint(), d.readUvarint(), d.readUvarint()
			o.TopFailingClients = append(o.TopFailingClients, s)
		}
		r.Outcomes = append(r.Outcomes, o)
	}
	for range d.readLength() {
		r.Latency = append(r.Latency, d.readLatency())
	}
	if d.readBytes(1)[0] == 1 {
		r.CallerFault = &eligibility.CallerFault{Revision: d.readBytes(1)[0] == 1, Caller: d.readText()}
		r.CallerFault.Results, r.CallerFault.Failed = uint32(d.readUvarint()), uint32(d.readUvarint())
	}
	if d.readBytes(1)[0] == 1 {
		r.Stats = &outcome.Stats{Requests: uint32(d.readUvarint()), Errors: uint32(d.readUvarint())}
		r.Stats.BusyMicros, r.Stats.Overdue = d.readUvarint(), uint32(d.readUvarint())
		r.Stats.ClientErrors = uint32(d.readUvarint())
		for range readList(d, &r.Stats.Latency) {
			r.Stats.Latency = append(r.Stats.Latency, d.readUvarint())
		}
	}
	return r
}

func (d *decoder) readLatency() outcome.Latency {
	head := d.readBytes(4)
	x := outcome.Latency{Seconds: head[0], OtherZones: head[1] == 1, Newer: head[2] == 1, SoleClient: head[3] == 1}
	for range readList(d, &x.Own) {
		s := outcome.LatencySamples{Bucket: d.readBytes(1)[0]}
		s.FromGateways, s.FromOthers, s.Reporters = uint16(d.readUvarint()), uint16(d.readUvarint()), outcome.ClientSet(d.readUvarint())
		x.Own = append(x.Own, s)
	}
	for range readList(d, &x.Peers) {
		x.Peers = append(x.Peers, d.readUvarint())
	}
	return x
}
