package outcome

import (
	"encoding/binary"
	"math"
	"math/bits"
	"slices"
	"strings"
	"unicode"
)

// This file has the binary encoding that relays' reports and archived evidence share. A region produces
// about half a million rows a second, and a routine one takes under 20 bytes.

// AppendNumbers appends each number as a varint.
func AppendNumbers[T uint8 | uint16 | uint32 | uint64 | int](b []byte, numbers ...T) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// AppendText appends a string and its length.
func AppendText(b []byte, s string) []byte { return append(AppendNumbers(b, len(s)), s...) }

// AppendFlags appends up to eight booleans as one byte. The first is its lowest bit.
func AppendFlags(b []byte, flags ...bool) []byte {
	var packed byte
	for i, set := range flags {
		if set {
			packed |= 1 << i
		}
	}
	return append(b, packed)
}

// A small ClientSet is a list of its members, one in each byte.
const (
	moreClients = 64  // added to each member but the last
	noClients   = 128 // the set is empty
	allClients  = 129 // the whole set follows, in eight bytes
)

func appendClientSet(b []byte, s ClientSet) []byte {
	switch n := s.Count(); {
	case n == 0:
		return append(b, noClients)
	case n > 8:
		return binary.LittleEndian.AppendUint64(append(b, allClients), uint64(s))
	}
	for ; s != 0; s &= s - 1 {
		b = append(b, byte(bits.TrailingZeros64(uint64(s)))+moreClients)
	}
	b[len(b)-1] -= moreClients
	return b
}

// The optional parts of encoded Outcomes.
const (
	hasFailures = 1 << iota
	hasComparison
	hasPeers
)

// AppendOutcomes appends x for [Decoder.Outcomes].
func AppendOutcomes(b []byte, x *Outcomes) []byte {
	failures := x.Failed|x.Unanswered != 0 || x.Failing|x.Refused != 0 || len(x.TopFailingClients) > 0
	comparison := x.Compared != x.OK+x.Failed || x.ExpectedMilliFailures != 0
	peers := uint32(x.Span)|x.PeerResults|x.PeerFailed != 0
	b = appendClientSet(AppendNumbers(AppendFlags(b, failures, comparison, peers), x.OK), x.Reporters)
	if failures {
		b = appendClientSet(appendClientSet(AppendNumbers(b, x.Failed, x.Unanswered), x.Failing), x.Refused)
		b = AppendNumbers(b, len(x.TopFailingClients))
		for _, f := range x.TopFailingClients {
			b = AppendNumbers(AppendText(b, f.Identity), f.Results, f.Failed, f.Compared, f.ExpectedMilliFailures)
		}
	}
	if comparison {
		b = AppendNumbers(b, uint64(x.Compared), x.ExpectedMilliFailures)
	}
	if peers {
		b = AppendNumbers(b, uint32(x.Span), x.PeerResults, x.PeerFailed)
	}
	return b
}

// hasCounts is added to the bucket of encoded samples unless each of their reporters has exactly one.
const hasCounts = 128

// AppendSamples appends s for [Decoder.Samples].
func AppendSamples(b []byte, s SampleSet) []byte {
	b = AppendNumbers(b, len(s))
	for _, x := range s {
		if x.FromGateways == 0 && int(x.FromOthers) == x.Reporters.Count() {
			b = append(b, x.Bucket)
		} else {
			b = AppendNumbers(append(b, x.Bucket|hasCounts), x.FromGateways, x.FromOthers)
		}
		b = appendClientSet(b, x.Reporters)
	}
	return b
}

// AppendHistogram appends h for [Decoder.Histogram].
func AppendHistogram(b []byte, h Histogram) []byte {
	return AppendNumbers(AppendNumbers(b, len(h)), h...)
}

func appendStats(b []byte, s *Stats) []byte {
	b = AppendNumbers(b, s.Requests, s.Errors, s.ClientErrors, s.Overdue)
	return AppendHistogram(AppendNumbers(b, s.BusyMicros), s.Latency)
}

// Decoder reads untrusted data that the Append functions encoded. After an error, it returns zero values.
type Decoder struct {
	data   []byte
	at     int // an offset, because reslicing would need the garbage collector's write barrier
	failed bool
}

// NewDecoder returns a Decoder that reads from b.
func NewDecoder(b []byte) Decoder { return Decoder{data: b} }

// Failed reports whether the data was truncated or invalid.
func (d *Decoder) Failed() bool { return d.failed }

// More reports whether any data is left.
func (d *Decoder) More() bool { return d.at < len(d.data) }

func (d *Decoder) fail() { d.at, d.failed = len(d.data), true }

// Byte reads one byte.
func (d *Decoder) Byte() (b byte) {
	if !d.More() {
		d.failed = true
		return 0
	}
	b, d.at = d.data[d.at], d.at+1
	return b
}

// Uint64 reads a varint.
func (d *Decoder) Uint64() uint64 {
	if d.More() && d.data[d.at] < 0x80 {
		return uint64(d.Byte())
	}
	n, size := binary.Uvarint(d.data[d.at:])
	if size <= 0 {
		d.fail()
		return 0
	}
	d.at += size
	return n
}

// Uint32 reads a varint, and saturates it.
func (d *Decoder) Uint32() uint32 { return uint32(min(d.Uint64(), math.MaxUint32)) }

// Uint16 reads a varint, and saturates it.
func (d *Decoder) Uint16() uint16 { return uint16(min(d.Uint64(), math.MaxUint16)) }

// Length reads the length of a list of at most limit elements, each of which takes at least one byte.
func (d *Decoder) Length(limit int) int {
	n := d.Uint64()
	if n > uint64(min(limit, len(d.data)-d.at)) {
		d.fail()
		return 0
	}
	return int(n)
}

// Bytes reads the result of [AppendText], without copying or checking it.
func (d *Decoder) Bytes() (b []byte) {
	n := d.Length(len(d.data) - d.at)
	b, d.at = d.data[d.at:d.at+n], d.at+n
	return b
}

// Text reads a string, which must be short and printable.
func (d *Decoder) Text() string {
	text := string(d.Bytes())
	if !isIdentifier(text) {
		d.fail()
		return ""
	}
	return text
}

// isIdentifier reports whether text is short and safe to print.
func isIdentifier(text string) bool {
	const maxBytes = 512
	return len(text) <= maxBytes && !strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) })
}

func (d *Decoder) fixed64() (n uint64) {
	if len(d.data)-d.at < 8 {
		d.fail()
		return 0
	}
	n, d.at = binary.LittleEndian.Uint64(d.data[d.at:]), d.at+8
	return n
}

func (d *Decoder) clientSet() (s ClientSet) {
	for {
		switch b := d.Byte(); {
		case b < moreClients:
			return s | 1<<b
		case b < noClients:
			s |= 1 << (b - moreClients)
		case b == noClients:
			return 0
		default:
			return ClientSet(d.fixed64())
		}
	}
}

// Outcomes reads the result of [AppendOutcomes] into x, which must be zero.
func (d *Decoder) Outcomes(x *Outcomes) {
	flags := d.Byte()
	x.OK, x.Reporters = d.Uint32(), d.clientSet()
	if flags&hasFailures != 0 {
		x.Failed, x.Unanswered, x.Failing, x.Refused = d.Uint32(), d.Uint32(), d.clientSet(), d.clientSet()
		for range d.Length(MaxFailureReporters) {
			x.TopFailingClients = append(x.TopFailingClients,
				ClientFailures{d.Text(), Sample{d.Uint64(), d.Uint64(), d.Uint64(), d.Uint64()}})
		}
	}
	if x.Compared = x.OK + x.Failed; flags&hasComparison != 0 {
		x.Compared, x.ExpectedMilliFailures = d.Uint32(), d.Uint64()
	}
	if flags&hasPeers != 0 {
		x.Span, x.PeerResults, x.PeerFailed = uint8(d.Uint16()), d.Uint32(), d.Uint32()
	}
}

// Samples reads the result of [AppendSamples], and appends it to s.
func (d *Decoder) Samples(s SampleSet) SampleSet {
	for range d.Length(latencyBuckets) {
		bucket := d.Byte()
		x := LatencySamples{Bucket: bucket &^ hasCounts}
		if bucket&hasCounts != 0 {
			x.FromGateways, x.FromOthers, x.Reporters = d.Uint16(), d.Uint16(), d.clientSet()
		} else {
			x.Reporters = d.clientSet()
			x.FromOthers = uint16(x.Reporters.Count())
		}
		s = append(s, x)
	}
	return s
}

// Histogram reads the result of [AppendHistogram], and appends it to h.
func (d *Decoder) Histogram(h Histogram) Histogram {
	for range d.Length(latencyBuckets) {
		h = append(h, d.Uint64())
	}
	return h
}

// stats reads the result of appendStats. It stores the histogram at the end of *buf.
func (d *Decoder) stats(buf *Histogram) (s Stats) {
	s.Requests, s.Errors, s.ClientErrors, s.Overdue, s.BusyMicros = d.Uint32(), d.Uint32(), d.Uint32(), d.Uint32(), d.Uint64()
	start := len(*buf)
	*buf = d.Histogram(*buf)
	s.Latency = slices.Clip((*buf)[start:])
	return s
}
