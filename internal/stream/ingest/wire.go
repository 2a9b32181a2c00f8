package ingest

import (
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
)

// A relay receives over 100,000 rows of outcomes a second. Generated code allocates several objects for
// each, and package validate then visits them by reflection, so rows are decoded by hand.
// The other fields of a report use the generated code.

// Protobuf wire types. A field's tag is its number<<3 | its wire type.
const (
	varint    = uint64(protowire.VarintType)
	fixed64   = uint64(protowire.Fixed64Type)
	delimited = uint64(protowire.BytesType)
)

// Tags in a client's report and in a relay's, whose rows are services.
const sequenceTag, rowsTag = 1<<3 | varint, 2<<3 | delimited

// maxRows limits what one message can make the server allocate.
const maxRows = 100_000

var errMalformed = errors.New("malformed protobuf message")

// rawMessage makes gRPC pass the bytes of a received message to handle, which must not retain them. Its
// methods are those by which the protobuf runtime recognizes a message that decodes itself.
type rawMessage struct {
	handle   func(message []byte) (accepted bool, _ error)
	accepted bool
	err      error // of handle; gRPC would report it as an internal error
}

func (*rawMessage) Reset()                {}
func (*rawMessage) ProtoMessage()         {}
func (*rawMessage) ValidatesItself() bool { return true }
func (*rawMessage) String() string        { return "outcome report" }

func (m *rawMessage) Unmarshal(b []byte) error {
	m.accepted, m.err = m.handle(b)
	return nil
}

// fieldReader iterates over the fields of a protobuf message.
type fieldReader struct {
	rest      []byte
	tag       uint64
	number    uint64 // the value of a varint or fixed64 field
	bytes     []byte // the value of a delimited field
	malformed bool
}

// next reads a field. It returns false at the end of the message, or if the message is malformed.
func (r *fieldReader) next() bool {
	b := r.rest
	if len(b) == 0 {
		return false
	}
	tag, n := uint64(b[0]), 1
	if tag >= 0x80 {
		tag, n = protowire.ConsumeVarint(b)
	}
	if n < 0 || tag>>3 == 0 || tag>>3 > uint64(protowire.MaxValidNumber) {
		r.malformed = true
		return false
	}
	switch r.tag, b = tag, b[n:]; {
	case tag&7 == varint && len(b) > 0 && b[0] < 0x80:
		r.number, n = uint64(b[0]), 1
	case tag&7 == varint:
		r.number, n = protowire.ConsumeVarint(b)
	case tag&7 == fixed64:
		r.number, n = protowire.ConsumeFixed64(b)
	case tag&7 == delimited:
		r.bytes, n = protowire.ConsumeBytes(b)
	default:
		n = protowire.ConsumeFieldValue(protowire.Number(tag>>3), protowire.Type(tag&7), b)
	}
	if n < 0 {
		r.malformed = true
		return false
	}
	r.rest = b[n:]
	return true
}

// appendRepeated appends the values in the current field, a part of a repeated uint64, to list.
func (r *fieldReader) appendRepeated(list []uint64) []uint64 {
	if r.tag&7 == varint {
		return append(list, r.number)
	}
	for b := r.bytes; len(b) > 0; {
		v, n := protowire.ConsumeVarint(b)
		if n < 0 {
			r.malformed = true
			break
		}
		list, b = append(list, v), b[n:]
	}
	return list
}

// outline divides a report into its sequence number, its rows and its other fields.
type outline struct {
	sequence uint64
	rows     [][]byte
	others   []byte
}

func (o *outline) read(report []byte) error {
	*o = outline{rows: o.rows[:0], others: o.others[:0]}
	r := fieldReader{rest: report}
	for from := r.rest; r.next(); from = r.rest {
		switch {
		case r.tag == sequenceTag:
			o.sequence = r.number
		case r.tag != rowsTag:
			o.others = append(o.others, from[:len(from)-len(r.rest)]...)
		case len(o.rows) == maxRows:
			return fmt.Errorf("report has more than %d rows", maxRows)
		default:
			o.rows = append(o.rows, r.bytes)
		}
	}
	if r.malformed {
		return errMalformed
	}
	return nil
}

// decodeOthers decodes and validates the other fields.
func (o *outline) decodeOthers(header proto.Message) error {
	if err := proto.Unmarshal(o.others, header); err != nil {
		return err
	}
	return validate.Request(header)
}

// CountRows returns the number of rows in an encoded report.
func CountRows(report []byte) (n int) {
	for r := (fieldReader{rest: report}); r.next(); {
		if r.tag == rowsTag {
			n++
		}
	}
	return n
}

// Decoder decodes clients' reports into memory that it reuses. The zero value is ready to use.
type Decoder struct {
	outline   outline
	headers   map[string]*pb.ReportOutcomesRequest // by encoding; many clients keep sending the same ones
	report    pb.ReportOutcomesRequest
	rows      []pb.InstanceOutcomes
	latencies []uint64
	routes    []*pb.RouteOutcomes // the rows' routes; the messages beyond its length are reused
	encoded   [][]byte            // the routes of one row
}

// Limits on Decoder.headers.
const maxHeaders, maxHeaderBytes = 1024, 256

func (d *Decoder) header() (*pb.ReportOutcomesRequest, error) {
	if m := d.headers[string(d.outline.others)]; m != nil {
		return m, nil
	}
	m := &pb.ReportOutcomesRequest{}
	err := d.outline.decodeOthers(m)
	hasLists := len(m.GetLoads())+len(m.GetUnsent())+len(m.GetRequests())+len(m.GetConvictions())+len(m.GetRehearsals()) > 0
	if err != nil || hasLists || len(d.outline.others) > maxHeaderBytes {
		return m, err
	}
	if d.headers == nil || len(d.headers) == maxHeaders {
		d.headers = map[string]*pb.ReportOutcomesRequest{}
	}
	d.headers[string(d.outline.others)] = m
	return m, nil
}

// Decode decodes and validates a ReportOutcomesRequest. The result is valid until the next call, or until report
// changes: its instance IDs and route names are not copied. Nor are they validated, so the receiver must check them.
func (d *Decoder) Decode(report []byte) (*pb.ReportOutcomesRequest, error) {
	if err := d.outline.read(report); err != nil {
		return nil, err
	}
	h, err := d.header()
	if err != nil {
		return nil, err
	}
	m, n := &d.report, len(d.outline.rows)
	m.Sequence, m.Zone, m.Revision, m.Workload, m.Loads, m.Unsent = d.outline.sequence, h.Zone, h.Revision, h.Workload, h.Loads, h.Unsent
	m.Requests, m.Convictions, m.Rehearsals = h.Requests, h.Convictions, h.Rehearsals
	m.Rows, d.rows, d.latencies = m.Rows[:0], slices.Grow(d.rows[:0], n)[:n], d.latencies[:0]
	clear(d.rows)
	d.routes = d.routes[:0]
	for i, row := range d.outline.rows {
		x, start, r := &d.rows[i], len(d.latencies), fieldReader{rest: row}
		for d.encoded = d.encoded[:0]; r.next(); {
			switch r.tag {
			case 1<<3 | delimited:
				x.Instance = unsafe.String(unsafe.SliceData(r.bytes), len(r.bytes))
			case 2<<3 | varint:
				x.Ok = uint32(r.number)
			case 3<<3 | varint:
				x.Failed = uint32(r.number)
			case 4<<3 | varint:
				x.Refused = uint32(r.number)
			case 5<<3 | varint:
				x.Bytes = r.number
			case 6<<3 | varint:
				x.Unanswered = uint32(r.number)
			case 7<<3 | varint:
				x.BusyMicros = r.number
			case 8<<3 | delimited, 8<<3 | varint:
				d.latencies = r.appendRepeated(d.latencies)
			case 9<<3 | varint:
				x.Overdue = uint32(r.number)
			case 10<<3 | varint:
				x.ClientErrors = uint32(r.number)
			case 11<<3 | delimited:
				if len(d.encoded) <= maxRows {
					d.encoded = append(d.encoded, r.bytes)
				}
			}
		}
		if r.malformed {
			return nil, errMalformed
		}
		x.Latency, m.Rows = tail(d.latencies, start), append(m.Rows, x)
		if len(d.encoded) > 0 {
			if x.Routes, err = d.decodeRoutes(); err != nil {
				return nil, err
			}
		}
	}
	return m, nil
}

// decodeRoutes decodes d.encoded.
func (d *Decoder) decodeRoutes() ([]*pb.RouteOutcomes, error) {
	first := len(d.routes)
	if first+len(d.encoded) > maxRows {
		return nil, fmt.Errorf("report has more than %d rows for routes", maxRows)
	}
	d.routes = slices.Grow(d.routes, len(d.encoded))[:first+len(d.encoded)]
	for i, route := range d.encoded {
		if d.routes[first+i] == nil {
			d.routes[first+i] = &pb.RouteOutcomes{}
		}
		x, start, r := d.routes[first+i], len(d.latencies), fieldReader{rest: route}
		for x.Route, x.Ok, x.Failed, x.ClientErrors = "", 0, 0, 0; r.next(); {
			switch r.tag {
			case 1<<3 | delimited:
				x.Route = unsafe.String(unsafe.SliceData(r.bytes), len(r.bytes))
			case 2<<3 | varint:
				x.Ok = uint32(r.number)
			case 3<<3 | varint:
				x.Failed = uint32(r.number)
			case 4<<3 | varint:
				x.ClientErrors = uint32(r.number)
			case 5<<3 | delimited, 5<<3 | varint:
				d.latencies = r.appendRepeated(d.latencies)
			}
		}
		if x.Latency = tail(d.latencies, start); r.malformed {
			return nil, errMalformed
		}
	}
	return tail(d.routes, first), nil
}

// tail returns the elements of s from start on, without spare capacity, or nil if there are none.
func tail[S ~[]T, T any](s S, start int) S {
	if start == len(s) {
		return nil
	}
	return s[start:len(s):len(s)]
}
