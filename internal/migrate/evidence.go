package migrate

import (
	"bufio"
	"encoding/binary"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Evidence files have versions of their own. Data format 1 wrote the versions 1 to 3, format 2 wrote 7, and format 3
// writes 9. Each of the earlier ones only added fields to the one before.
const (
	withCallerFault = 2
	withUnanswered  = 3
	withLatency     = 7

	currentEvidence = "fairlead evidence 9"
)

var earlierEvidence = map[string]int{"fairlead evidence 1": 1, "fairlead evidence 2": 2, "fairlead evidence 3": 3, "fairlead evidence 7": 7}

func isEarlierEvidence(r *bufio.Reader) bool {
	start, _ := r.Peek(len(`{"format":"` + currentEvidence + `"`)) // the file's reader gets the error again
	return earlierEvidence[strings.TrimSuffix(strings.TrimPrefix(string(start), `{"format":"`), `"`)] != 0
}

// convertEvidence is an [archiveStep].
func convertEvidence(header object, body []byte) (converted []byte, ok bool) {
	r := &evidenceReader{Decoder: outcome.NewDecoder(body), version: earlierEvidence[header.text("format")]}
	if r.version >= withLatency {
		for range r.length() { // the names of the instances
			_, _, _ = r.Uint32(), r.Text(), r.Text()
		}
	}
	for r.More() && !r.Failed() {
		converted = r.appendTick(converted)
	}
	delete(header, "instances")
	header["format"], header["maxID"] = currentEvidence, r.maxID
	return converted, !r.Failed()
}

// evidenceReader reads the body of an earlier version. Its append methods encode what they read in the current one.
type evidenceReader struct {
	outcome.Decoder
	version int
	maxID   uint32
}

func (r *evidenceReader) length() int { return r.Length(maxObjectBytes) }

func (r *evidenceReader) flag() bool { return r.Byte() == 1 }

func (r *evidenceReader) clientSet() outcome.ClientSet {
	var b [8]byte
	for i := range b {
		b[i] = r.Byte()
	}
	return outcome.ClientSet(binary.LittleEndian.Uint64(b[:]))
}

func (r *evidenceReader) appendTick(b []byte) []byte {
	number := r.Uint64() >> 1 // it was signed, but is never negative
	newLeader := r.version >= withLatency && r.flag()
	var rows []byte
	count, previous := 0, uint32(0)
	for range r.length() {
		id := r.Uint32()
		evidence := r.appendInstance(nil)
		if id == 0 { // how format 1 marked a new leader
			newLeader = true
			continue
		}
		rows = append(outcome.AppendNumbers(rows, id-previous), evidence...)
		count, previous, r.maxID = count+1, id, max(r.maxID, id)
	}
	return append(outcome.AppendFlags(outcome.AppendNumbers(b, number, uint64(count)), newLeader), rows...)
}

func (r *evidenceReader) appendInstance(b []byte) []byte {
	probes := r.appendList(nil, r.appendProbe)

	var self []byte
	var ready, draining bool
	if r.flag() {
		ready, draining = r.flag(), r.flag()
		self = r.appendList(nil, func(b []byte) []byte { return outcome.AppendNumbers(b, r.Uint64()) })
	}

	outcomes := r.appendList(nil, r.appendOutcomes)
	latency := []byte{0}
	if r.version >= withLatency {
		latency = r.appendList(nil, r.appendLatency)
	}

	var fault []byte
	var revisionAtFault bool
	if r.version >= withCallerFault && r.flag() {
		revisionAtFault = r.flag()
		caller := r.Text()
		fault = outcome.AppendText(outcome.AppendNumbers(nil, r.Uint32(), r.Uint32()), caller)
	}

	if r.version >= withLatency && r.flag() { // request statistics, which are no longer evidence
		_, _, _, _ = r.Uint64(), r.Uint64(), r.Uint64(), r.Uint64()
		r.Histogram(nil)
	}

	b = outcome.AppendFlags(b, self != nil, ready, draining, fault != nil, revisionAtFault)
	for _, part := range [][]byte{self, fault, probes, outcomes, latency} {
		b = append(b, part...)
	}
	return b
}

func (r *evidenceReader) appendList(b []byte, appendElement func([]byte) []byte) []byte {
	n := r.length()
	b = outcome.AppendNumbers(b, n)
	for range n {
		b = appendElement(b)
	}
	return b
}

func (r *evidenceReader) appendProbe(b []byte) []byte {
	prober, result, suspect, count := r.Uint32(), r.Byte(), r.flag(), r.Uint32()
	return outcome.AppendFlags(outcome.AppendNumbers(b, prober, count, uint32(result)), suspect)
}

func (r *evidenceReader) appendOutcomes(b []byte) []byte {
	o := outcome.Outcomes{
		Span: r.Byte(), OK: r.Uint32(), Failed: r.Uint32(), Compared: r.Uint32(), ExpectedMilliFailures: r.Uint64(),
		Reporters: r.clientSet(), Failing: r.clientSet(), Refused: r.clientSet(),
	}
	if r.version >= withUnanswered {
		o.Unanswered = r.Uint32()
	}
	if r.version >= withLatency {
		o.PeerResults, o.PeerFailed = r.Uint32(), r.Uint32()
		for range r.length() {
			o.TopFailingClients = append(o.TopFailingClients, outcome.ClientFailures{
				Identity: r.Text(),
				Sample:   outcome.Sample{Results: r.Uint64(), Failed: r.Uint64(), Compared: r.Uint64(), ExpectedMilliFailures: r.Uint64()},
			})
		}
	}
	return outcome.AppendOutcomes(b, &o)
}

func (r *evidenceReader) appendLatency(b []byte) []byte {
	b = outcome.AppendFlags(append(b, r.Byte()), r.flag(), r.flag(), r.flag())
	var own outcome.SampleSet
	for range r.length() {
		own = append(own, outcome.LatencySamples{Bucket: r.Byte(), FromGateways: r.Uint16(), FromOthers: r.Uint16(), Reporters: outcome.ClientSet(r.Uint64())})
	}
	return outcome.AppendHistogram(outcome.AppendSamples(b, own), r.Histogram(nil))
}
