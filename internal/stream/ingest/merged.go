package ingest

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// relayMessageBytes is the size at which a relay starts another message. A second of a large region could exceed
// gRPC's limit.
const relayMessageBytes = 256 << 10

// RelayEncoder builds the messages with which a relay reports one second. The zero value is ready to use.
type RelayEncoder struct {
	Messages []*pb.ReportMergedRequest // without their sequence numbers
	size     int                       // of the last message
	data     []byte                    // of all reports
}

// Reset starts another second. It reuses the memory of the previous messages.
func (e *RelayEncoder) Reset() { *e = RelayEncoder{data: e.data[:0]} }

// Add adds a copy of a report to the messages.
func (e *RelayEncoder) Add(r outcome.EncodedReport) {
	if e.size += len(r.Data); len(e.Messages) == 0 || e.size > relayMessageBytes {
		e.Messages, e.size = append(e.Messages, &pb.ReportMergedRequest{}), len(r.Data)
	}
	m, start := e.Messages[len(e.Messages)-1], len(e.data)
	e.data = append(e.data, r.Data...)
	m.Services = append(m.Services, &pb.ServiceOutcomes{Service: r.Service, Data: tail(e.data, start), Refused: r.Refused, Rows: uint32(r.Rows)})
}

// AddRequests adds summaries of requests to the last message.
func (e *RelayEncoder) AddRequests(reports []*pb.RequestReport) {
	if len(reports) == 0 {
		return
	}
	if len(e.Messages) == 0 {
		e.Messages = append(e.Messages, &pb.ReportMergedRequest{})
	}
	e.Messages[len(e.Messages)-1].Requests = reports
}

// SubmitMerged decodes a ReportMergedRequest and passes it to s, without copying the reports. It returns the result
// of s.Submit.
func SubmitMerged(message []byte, s MergedSink) (accepted bool, _ error) {
	var m pb.ReportMergedRequest
	var o outline
	if err := o.read(message); err != nil {
		return false, err
	}
	if err := o.decodeOthers(&m); err != nil {
		return false, err
	}
	reports := make([]outcome.EncodedReport, 0, len(o.rows))
	for _, row := range o.rows {
		var x outcome.EncodedReport
		r := fieldReader{rest: row}
		for r.next() {
			switch r.tag {
			case 1<<3 | delimited:
				x.Service = string(r.bytes) // it is only used to look up a known service
			case 2<<3 | delimited:
				x.Data = r.bytes
			case 3<<3 | varint:
				x.Refused = r.number != 0
			case 4<<3 | varint:
				x.Rows = int(min(r.number, uint64(len(row))))
			}
		}
		if r.malformed {
			return false, errMalformed
		}
		reports = append(reports, x)
	}
	s.AddWireBytes(m.GetBytes(), min(m.GetTrafficBytes(), maxInstanceBytes*uint64(len(message))))
	s.AddRequests(m.GetRequests())
	return s.Submit(o.sequence, reports), nil
}
