package evidence

import (
	"bytes"
	"cmp"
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

// segmentHeader is the first line of an archive file. First and Last are tick numbers.
type segmentHeader struct {
	Format      string `json:"format"`
	Incarnation string `json:"incarnation"`
	First       int64  `json:"first"`
	Last        int64  `json:"last"`
	MaxID       uint32 `json:"maxID"` // the highest numeric instance ID in the file
}

const (
	fileFormat     = "fairlead evidence 9"
	maxFileBytes   = 256 << 20 // limits an archive file's size, before and after decompression
	maxHeaderBytes = 4 << 10
)

// ErrInvalidFile indicates an archive file that is truncated, corrupt or in an unsupported format.
var ErrInvalidFile = errors.New("invalid health data file")

// encodedTick is a [Tick] in its stored form, which takes a fraction of the memory and has no pointers
// for the garbage collector to follow.
type encodedTick struct {
	number int64
	maxID  uint32
	data   []byte // immutable
}

func (t encodedTick) decode() Tick { return readTick(new(outcome.NewDecoder(t.data))) }

// encodeSegment returns an archive file of evidence: a JSON header line followed by the ticks, compressed and
// checksummed with zstd. ticks must not be empty.
func encodeSegment(incarnation string, ticks []encodedTick) ([]byte, error) {
	header, size := segmentHeader{fileFormat, incarnation, ticks[0].number, ticks[len(ticks)-1].number, 0}, 0
	for _, t := range ticks {
		header.MaxID, size = max(header.MaxID, t.maxID), size+len(t.data)
	}
	var b bytes.Buffer
	err := json.NewEncoder(&b).Encode(header)
	z, zstdErr := zstd.NewWriter(nil, zstd.WithEncoderCRC(true), zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err = cmp.Or(err, zstdErr); err != nil {
		return nil, err
	}
	z.ResetContentSize(&b, int64(size)) // lets a reader allocate once
	for i := 0; i < len(ticks) && err == nil; i++ {
		_, err = z.Write(ticks[i].data)
	}
	err = errors.Join(err, z.Close())
	return b.Bytes(), err
}

// segmentReader decodes an archive file, whose checksum is verified, one tick at a time.
type segmentReader struct {
	segmentHeader
	body []byte // the encoded ticks
	err  error  // set if an iteration over the ticks found invalid content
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
	if s.body, err = z.DecodeAll(packed, nil); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidFile, err)
	}
	return s, nil
}

func (s *segmentReader) ticks() iter.Seq[Tick] {
	return func(yield func(Tick) bool) {
		d, n, last := outcome.NewDecoder(s.body), 0, int64(0)
		for ; d.More(); n++ {
			t := readTick(&d)
			if d.Failed() {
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

// appendTick appends the binary encoding of one tick of health evidence to b.
func appendTick(b []byte, t Tick) []byte {
	b = outcome.AppendFlags(outcome.AppendNumbers(b, uint64(t.Number), uint64(len(t.Instances))), t.NewLeader)
	previous := uint32(0)
	for i := range t.Instances {
		r := &t.Instances[i]
		b, previous = appendEvidence(outcome.AppendNumbers(b, r.Instance-previous), &r.Evidence), r.Instance
	}
	return b
}

func readTick(d *outcome.Decoder) Tick {
	t := Tick{Number: int64(d.Uint64())}
	n, previous := d.Length(maxFileBytes), uint32(0)
	t.NewLeader, t.Instances = d.Byte() == 1, slices.Grow(t.Instances, min(n, maxReserved))
	for ; n > 0 && !d.Failed(); n-- {
		previous += d.Uint32()
		t.Instances = append(t.Instances, InstanceEvidence{previous, readEvidence(d)})
	}
	return t
}

// maxReserved limits a list within an instance's evidence, and what is allocated for an untrusted length.
const maxReserved = 1 << 16

// The flags of an instance's encoded evidence.
const (
	hasSelfReport = 1 << iota
	selfReady
	selfDraining
	hasCallerFault
	revisionAtFault
	hasRoutes
)

func appendEvidence(b []byte, e *eligibility.Evidence) []byte {
	self, fault := e.Self, e.CallerFault
	b = outcome.AppendFlags(b, self != nil, self != nil && self.Ready, self != nil && self.Draining, fault != nil, fault != nil && fault.Revision,
		len(e.Routes) > 0)
	if len(e.Routes) > 0 {
		b = outcome.AppendNumbers(b, len(e.Routes))
		for i := range e.Routes {
			b = outcome.AppendRouteOutcomes(outcome.AppendText(b, e.Routes[i].Route), &e.Routes[i])
		}
	}
	if self != nil {
		b = outcome.AppendNumbers(b, len(self.Dependencies))
		for _, d := range self.Dependencies {
			b = outcome.AppendNumbers(b, uint16(d))
		}
	}
	if fault != nil {
		b = outcome.AppendText(outcome.AppendNumbers(b, fault.Results, fault.Failed), fault.Caller)
	}
	b = outcome.AppendNumbers(b, len(e.Probes))
	for _, p := range e.Probes {
		b = outcome.AppendFlags(outcome.AppendNumbers(b, p.Prober, uint32(p.Count), uint32(p.Result)), p.Suspect)
	}
	b = outcome.AppendNumbers(b, len(e.Outcomes))
	for i := range e.Outcomes {
		b = outcome.AppendOutcomes(b, &e.Outcomes[i])
	}
	b = outcome.AppendNumbers(b, len(e.Latency))
	for _, x := range e.Latency {
		b = outcome.AppendFlags(append(b, x.Seconds), x.OtherZones, x.Newer, x.SoleClient)
		b = outcome.AppendHistogram(outcome.AppendSamples(b, x.Own), x.Peers)
	}
	return b
}

func readEvidence(d *outcome.Decoder) (e eligibility.Evidence) {
	flags := d.Byte()
	if flags&hasRoutes != 0 {
		for i := range d.Length(maxReserved) {
			e.Routes = append(e.Routes, outcome.RouteOutcomes{Route: d.Text()})
			d.RouteOutcomes(&e.Routes[i])
		}
	}
	if flags&hasSelfReport != 0 {
		self := eligibility.SelfReport{Ready: flags&selfReady != 0, Draining: flags&selfDraining != 0}
		for range d.Length(maxDependencies) {
			self.Dependencies = append(self.Dependencies, eligibility.Permille(d.Uint16()))
		}
		if e.Self = ready; !equalSelfReports(&self, ready) {
			e.Self = new(self)
		}
	}
	if flags&hasCallerFault != 0 {
		e.CallerFault = &eligibility.CallerFault{
			Revision: flags&revisionAtFault != 0, Results: d.Uint32(), Failed: d.Uint32(), Caller: string(d.Bytes()),
		}
	}
	for range d.Length(maxReserved) {
		e.Probes = append(e.Probes, eligibility.Probe{
			Prober: d.Uint32(), Count: d.Uint16(), Result: eligibility.ProbeResult(d.Byte()), Suspect: d.Byte() == 1,
		})
	}
	for i := range d.Length(maxReserved) {
		e.Outcomes = append(e.Outcomes, outcome.Outcomes{})
		d.Outcomes(&e.Outcomes[i])
	}
	for range d.Length(maxReserved) {
		seconds, flags := d.Byte(), d.Byte()
		e.Latency = append(e.Latency, outcome.Latency{
			Seconds: seconds, OtherZones: flags&1 != 0, Newer: flags&2 != 0, SoleClient: flags&4 != 0,
			Own: d.Samples(nil), Peers: d.Histogram(nil),
		})
	}
	return e
}
