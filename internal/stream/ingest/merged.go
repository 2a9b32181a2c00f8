package ingest

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"unicode/utf8"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// relayReportBytes is the size of the rows at which a relay starts another message. A second of a large
// region exceeds gRPC's message limit, and the leader holds its locks while it processes a message.
const relayReportBytes = 96 << 10

// relayReportCalls limits the calls in a message, for the same reasons.
const relayReportCalls = 1000

// RelayReport is one message of a relay. Its rows are already encoded, so Message.Rows is empty.
type RelayReport struct {
	Message *pb.ReportMergedRequest
	Rows    int
}

// EncodeRelayBatch converts the request outcomes that a relay merged from its clients to one or more
// messages, which the caller must number. The first has everything but rows and calls.
func EncodeRelayBatch(s outcome.MergedBatch) (reports []RelayReport) {
	m := &pb.ReportMergedRequest{
		Callers: s.Labels, Groups: wire.MapSlice(s.ServiceSubtotals, serviceSubtotalToProto),
		Loads: wire.MapSlice(s.Loads, loadToProto), Samples: wire.MapSlice(s.RevisionSamples, revisionSampleToProto),
	}
	for rows, calls := s.Instances, s.Calls; len(rows)+len(calls) > 0 || len(reports) == 0; m = new(pb.ReportMergedRequest) {
		const typicalRowBytes = 128
		b, n := make([]byte, 0, min(len(rows)*typicalRowBytes, relayReportBytes+4*typicalRowBytes)), 0
		for ; n < len(rows) && len(b) < relayReportBytes; n++ {
			if b = appendRow(b, &rows[n]); len(rows[n].Zones)+len(rows[n].Revisions) > 0 {
				m.Callers = s.Labels
			}
		}
		m.Calls = wire.MapSlice(calls[:min(len(calls), relayReportCalls)], callsToProto)
		m.Reporters, calls = uint32(s.Reports), calls[len(m.Calls):]
		m.ProtoReflect().SetUnknown(b)
		reports, rows = append(reports, RelayReport{m, n}), rows[n:]
	}
	return reports
}

// appendRow appends a MergedOutcomes message as an element of ReportMergedRequest.rows.
func appendRow(b []byte, x *outcome.MergedOutcomes) []byte {
	b, row := beginField(b, rowsTag>>3)
	b = appendString(b, 1, x.Instance)
	b = appendSubtotal(b, 2, 0, &x.Outcomes)
	for i := range x.Zones {
		b = appendSubtotal(b, 3, x.Zones[i].LabelIndex, &x.Zones[i].Outcomes)
	}
	for i := range x.Revisions {
		b = appendSubtotal(b, 4, x.Revisions[i].LabelIndex, &x.Revisions[i].Outcomes)
	}
	if len(x.Zones)+len(x.Revisions) > 0 {
		b = appendSubtotal(b, 5, 0, &x.Healthy)
	}
	b = appendVarint(b, 6, x.Stats.Requests)
	b = appendVarint(b, 7, x.Stats.Errors)
	b = appendVarint(b, 8, x.Stats.BusyMicros)
	var start int
	if len(x.Stats.Latency) > 0 {
		b, start = beginField(b, 9)
		for _, entry := range x.Stats.Latency {
			b = binary.AppendUvarint(b, entry)
		}
		b = endField(b, start)
	}
	b = appendVarint(b, 10, x.Stats.ClientErrors)
	b = appendVarint(b, 230, x.Stats.Overdue)
	for _, s := range x.Samples {
		b, start = beginField(b, 231)
		b = appendVarint(b, 1, s.Bucket)
		b = appendVarint(b, 2, s.FromGateways)
		b = appendClientSet(b, 3, s.Reporters)
		b = endField(b, start)
	}
	return endField(b, row)
}

// appendSubtotal appends a Subtotal message as the field with the given number.
func appendSubtotal(b []byte, number uint64, labelIndex int, x *outcome.Outcomes) []byte {
	b, subtotal := beginField(b, number)
	b = appendVarint(b, 1, uint32(labelIndex))
	b = appendVarint(b, 2, x.OK)
	b = appendVarint(b, 3, x.Failed)
	b = appendClientSet(b, 4, x.Reporters)
	b = appendClientSet(b, 5, x.Failing)
	b = appendClientSet(b, 6, x.Refused)
	b = appendVarint(b, 7, x.Compared)
	b = appendVarint(b, 8, x.ExpectedMilliFailures)
	for _, s := range x.TopFailingClients {
		var start int
		b, start = beginField(b, 9)
		b = appendString(b, 1, s.Identity)
		b = appendVarint(b, 2, s.Results)
		b = appendVarint(b, 3, s.Failed)
		b = appendVarint(b, 4, s.Compared)
		b = appendVarint(b, 5, s.ExpectedMilliFailures)
		b = endField(b, start)
	}
	b = appendVarint(b, 10, x.Unanswered)
	return endField(b, subtotal)
}

// RelayDecoder decodes the messages of one relay, reusing its buffers. The zero value is ready to use.
type RelayDecoder struct {
	batch                     outcome.MergedBatch
	reportBytes, trafficBytes uint64

	ids       idBuffer
	latencies outcome.Histogram
	samples   outcome.SampleSet
	err       error
}

// Decode decodes and validates a ReportMergedRequest.
func (d *RelayDecoder) Decode(report []byte) error {
	var m pb.ReportMergedRequest
	n, err := decodeHeader(report, &m)
	if err != nil {
		return err
	}
	d.reportBytes, d.trafficBytes = m.GetBytes(), min(m.GetTrafficBytes(), maxInstanceBytes*uint64(n))
	clear(d.batch.Instances) // or the tail of a longer message would stay reachable
	d.batch = outcome.MergedBatch{
		Sequence: m.GetSequence(), Reports: int(m.GetReporters()), Labels: m.GetCallers(),
		ServiceSubtotals: wire.MapSlice(m.GetGroups(), serviceSubtotalFromProto), Instances: slices.Grow(d.batch.Instances[:0], n),
		Loads: DecodeLoads(m.GetLoads()), RevisionSamples: wire.MapSlice(m.GetSamples(), revisionSampleFromProto),
		Calls: wire.MapSlice(m.GetCalls(), callsFromProto),
	}
	d.latencies, d.samples, d.err = d.latencies[:0], d.samples[:0], nil
	d.ids.Reset()
	d.ids.Grow(n * typicalIDLength)
	for r := (fieldReader{rest: report}); d.err == nil && r.next(); {
		if r.tag == rowsTag {
			d.batch.Instances = append(d.batch.Instances, outcome.MergedOutcomes{})
			d.readRow(r.bytes, &d.batch.Instances[len(d.batch.Instances)-1])
		}
	}
	return d.err
}

// Submit passes the message that Decode has just accepted to s, and returns the result of s.Submit.
func (d *RelayDecoder) Submit(s MergedSink) bool {
	s.AddWireBytes(d.reportBytes, d.trafficBytes)
	return s.Submit(d.batch)
}

// finish records an error if r stopped before the end of its message.
func (d *RelayDecoder) finish(r *fieldReader) {
	if r.malformed {
		d.err = errMalformed
	}
}

func (d *RelayDecoder) readRow(message []byte, x *outcome.MergedOutcomes) {
	r, firstLatency, firstSample := fieldReader{rest: message}, len(d.latencies), len(d.samples)
	for r.next() {
		switch r.tag {
		case 1<<3 | delimited:
			x.Instance = d.ids.add(r.bytes)
		case 2<<3 | delimited:
			d.readSubtotal(r.bytes, &x.Outcomes)
		case 3<<3 | delimited:
			x.Zones = d.appendSubtotal(x.Zones, r.bytes)
		case 4<<3 | delimited:
			x.Revisions = d.appendSubtotal(x.Revisions, r.bytes)
		case 5<<3 | delimited:
			d.readSubtotal(r.bytes, &x.Healthy)
		case 6<<3 | varint:
			x.Stats.Requests = uint32(r.number)
		case 7<<3 | varint:
			x.Stats.Errors = uint32(r.number)
		case 8<<3 | varint:
			x.Stats.BusyMicros = r.number
		case 9<<3 | delimited, 9<<3 | varint:
			d.latencies = r.appendRepeated(d.latencies)
		case 10<<3 | varint:
			x.Stats.ClientErrors = uint32(r.number)
		case 230<<3 | varint:
			x.Stats.Overdue = uint32(r.number)
		case 231<<3 | delimited:
			d.samples = append(d.samples, d.readSamples(r.bytes))
		}
	}
	d.finish(&r)
	x.Stats.Latency, x.Samples = tail(d.latencies, firstLatency), tail(d.samples, firstSample)
}

// maxNestedElements limits a row's lists of subtotals and clients, which are far larger in memory than
// on the wire. Valid rows have about a tenth as many.
const maxNestedElements = 100

func (d *RelayDecoder) appendSubtotal(list []outcome.Subtotal, message []byte) []outcome.Subtotal {
	if len(list) == maxNestedElements {
		d.err = errMalformed
		return list
	}
	var s outcome.Subtotal
	s.LabelIndex = d.readSubtotal(message, &s.Outcomes)
	return append(list, s)
}

func (d *RelayDecoder) readSubtotal(message []byte, x *outcome.Outcomes) (labelIndex int) {
	r := fieldReader{rest: message}
	for r.next() {
		switch r.tag {
		case 1<<3 | varint:
			labelIndex = int(uint32(r.number))
		case 2<<3 | varint:
			x.OK = uint32(r.number)
		case 3<<3 | varint:
			x.Failed = uint32(r.number)
		case 4<<3 | fixed64:
			x.Reporters = outcome.ClientSet(r.number)
		case 5<<3 | fixed64:
			x.Failing = outcome.ClientSet(r.number)
		case 6<<3 | fixed64:
			x.Refused = outcome.ClientSet(r.number)
		case 7<<3 | varint:
			x.Compared = uint32(r.number)
		case 8<<3 | varint:
			x.ExpectedMilliFailures = r.number
		case 9<<3 | delimited:
			if len(x.TopFailingClients) == maxNestedElements {
				d.err = errMalformed
				return labelIndex
			}
			x.TopFailingClients = append(x.TopFailingClients, d.readClientFailures(r.bytes))
		case 10<<3 | varint:
			x.Unanswered = uint32(r.number)
		}
	}
	d.finish(&r)
	return labelIndex
}

func (d *RelayDecoder) readClientFailures(message []byte) (x outcome.ClientFailures) {
	r := fieldReader{rest: message}
	for r.next() {
		switch r.tag {
		case 1<<3 | delimited:
			x.Identity = string(r.bytes)
		case 2<<3 | varint:
			x.Results = r.number
		case 3<<3 | varint:
			x.Failed = r.number
		case 4<<3 | varint:
			x.Compared = r.number
		case 5<<3 | varint:
			x.ExpectedMilliFailures = r.number
		}
	}
	if d.finish(&r); !utf8.ValidString(x.Identity) {
		d.err = errMalformed
	} else if err := validate.Identifier(x.Identity); err != nil {
		d.err = fmt.Errorf("invalid client identity: %w", err)
	}
	return x
}

func (d *RelayDecoder) readSamples(message []byte) (x outcome.LatencySamples) {
	r := fieldReader{rest: message}
	for r.next() {
		switch r.tag {
		case 1<<3 | varint:
			x.Bucket = uint8(min(uint32(r.number), math.MaxUint8))
		case 2<<3 | varint:
			x.FromGateways = uint16(min(uint32(r.number), math.MaxUint16))
		case 3<<3 | fixed64:
			x.Reporters = outcome.ClientSet(r.number)
		}
	}
	d.finish(&r)
	x.FromOthers = uint16(x.Reporters.Count())
	return x
}
