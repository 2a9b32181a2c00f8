// Package validate limits the size and format of API request fields before handlers see them. It
// works from the protobuf descriptors, so a new field is limited by default. Handlers remain
// responsible for authorization and for the meaning of each value.
package validate

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"unicode"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

const (
	maxLabelBytes      = 128     // bytes in a zone or revision
	maxIdentifierBytes = 512     // bytes in a string that has no other rule
	maxTextBytes       = 4096    // bytes in diagnostic text
	maxCSRBytes        = 8192    // bytes in a certificate request
	maxElements        = 100_000 // elements in a list or map
)

// A stringRule validates a string field of a request, and returns its possibly shortened value.
type stringRule func(string) (string, error)

// stringRules maps "Message.field", or a bare field name, to the field's rule. Other fields must pass
// [Identifier]. Informational fields are truncated, so that a long error cannot disconnect a host.
var stringRules = map[string]stringRule{
	"zone":     ruleFromValidator(Label),
	"revision": ruleFromValidator(Label),

	"RegisterRequest.address": ruleFromValidator(Address),
	"InstanceReport.address":  ruleFromValidator(Address),
	"InstanceOffer.address":   ruleFromValidator(Address),
	"RelayState.address":      normalizeAddress,
	"credit_address":          normalizeAddress,
	"internal_address":        normalizeAddress,
	"RouteHello.peer_address": normalizeAddress,
	"public_address":          normalizeAddress,

	"JobSchedule.cron":               singleLine(maxTextBytes),
	"ReportOutcomesRequest.zone":     singleLine(maxLabelBytes),
	"ReportOutcomesRequest.revision": singleLine(maxLabelBytes),
	"ReportOutcomesRequest.workload": singleLine(maxIdentifierBytes), // a bad name must not end the stream
	"DependencyReport.name":          singleLine(maxIdentifierBytes),
	"library":                        singleLine(maxIdentifierBytes),
	"nack_reason":                    singleLine(maxIdentifierBytes),
	"token":                          singleLine(maxIdentifierBytes),
	"LostAddress.address":            singleLine(maxTextBytes),
	"Condition.message":              multiLine(maxTextBytes),
	"IntegrationProblem.message":     multiLine(maxTextBytes),
	"Rollout.message":                multiLine(maxTextBytes),
	"AddPeerRequest.token":           singleLine(maxCSRBytes),
	"security_token":                 singleLine(maxCSRBytes),
	"RenewAssignmentsRequest.tokens": singleLine(maxTextBytes),
	"assignment_token":               singleLine(maxTextBytes),
	"detail":                         singleLine(maxTextBytes),
	"exit_status":                    singleLine(maxTextBytes),
	"persist_error":                  singleLine(maxTextBytes),
	"previous_exit":                  singleLine(maxTextBytes),
	"reason":                         singleLine(maxTextBytes),
	"no_limits_reason":               singleLine(maxTextBytes),
	"no_port_limits_reason":          singleLine(maxTextBytes),
	"paused_reason":                  singleLine(maxTextBytes),
	"unschedulable_reason":           singleLine(maxTextBytes),
	"error":                          multiLine(maxTextBytes),
	"error_hint":                     multiLine(maxTextBytes),
	"notice":                         multiLine(maxTextBytes),
	"last_lines":                     multiLine(maxTextBytes),
}

// checkedByHandler lists the request fields that API handlers validate instead of this package.
var checkedByHandler = map[string]bool{
	"DeployRequest.template":      true, // commands and environment values are arbitrary text
	"SetSecretRequest.values":     true, // errors must not quote a secret
	"KubernetesSource.kubeconfig": true,
	"DeployRequest.annotations":   true,
	"JobSpec.template":            true,
	"JobSpec.annotations":         true,
	"RunJobRequest.env":           true,
	"ExecCommand.arguments":       true,
	"ExecCommand.env":             true,
	"Subscription.service":        true, // one bad name must not end the client's other subscriptions
	"SubscriptionEdit.drop":       true,
	"ServiceRejection.denials":    true, // as long as a route's rules
	"Route.rules":                 true,
	"Route.hosts":                 true, // with their paths
	"SubscribeRequest.outcomes":   true,
	"ProbeBatch.samples":          true, // too many for reflection

	"ReportOutcomesRequest.requests": true, // what is only displayed must not end a stream of evidence
	"ReportMergedRequest.requests":   true,

	"PublishTasksRequest.payloads": true,
	"EnqueueRequest.payloads":      true,

	"AlertReceiverSpec.alertmanager": true, // errors must not quote a credential
	"AlertReceiverSpec.webhook":      true,
	"AlertReceiverSpec.slack":        true,
	"AlertReceiverSpec.discord":      true,
	"AlertReceiverSpec.email":        true,
	"AlertReceiverSpec.heartbeat":    true,
	"AlertReceiverSpec.ca":           true,

	"RouteUser.password":               true, // errors must not quote a credential
	"RouteHeader.value":                true,
	"RouteProtection.maintenance_page": true,

	"KubernetesProof.jwt":   true, // errors must not quote a credential
	"LoginRequest.id_token": true,
	"OIDCProvider.ca_pem":   true,
}

func ruleFromValidator(check func(string) error) stringRule {
	return func(s string) (string, error) { return s, check(s) }
}

// normalizeAddress lowercases s, as machine names may have capitals, and validates it as HOST:PORT.
func normalizeAddress(s string) (string, error) {
	return ruleFromValidator(Address)(strings.ToLower(s))
}

// multiLine returns a rule that truncates to limit bytes and keeps newlines.
func multiLine(limit int) stringRule {
	return func(s string) (string, error) { return truncate(s, limit), nil }
}

// singleLine returns a rule that keeps limit bytes and replaces unprintable characters with spaces.
func singleLine(limit int) stringRule {
	return func(s string) (string, error) {
		if len(s) <= limit && isPrintableASCII(s) {
			return s, nil
		}
		return strings.Map(func(r rune) rune {
			if unprintable(r) {
				return ' '
			}
			return r
		}, truncate(s, limit)), nil
	}
}

// Detail returns diagnostic text as a single printable line of limited length.
func Detail(s string) string {
	s, _ = singleLine(maxTextBytes)(s)
	return s
}

func truncate(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	return strings.Clone(strings.ToValidUTF8(s[:limit], "")) // do not retain the original
}

func isPrintableASCII(s string) bool {
	for i := range len(s) {
		if s[i] < ' ' || s[i] > '~' {
			return false
		}
	}
	return true
}

func unprintable(r rune) bool { return !unicode.IsPrint(r) }

// SelfValidating is a message that may have enforced its limits while it was decoded, because it arrives
// at a rate at which reflection is too expensive.
type SelfValidating interface{ ValidatesItself() bool }

// Request returns an errcode.Invalid error if a field of the protobuf message is out of bounds. It
// modifies the message: it shortens informational fields and discards unknown ones.
func Request(message any) error {
	if m, ok := message.(SelfValidating); ok && m.ValidatesItself() {
		return nil
	}
	m, ok := message.(proto.Message)
	if !ok {
		return fmt.Errorf("cannot validate %T: not a protobuf message", message)
	}
	if err := checkMessage(m.ProtoReflect()); err != nil {
		return errcode.New(errcode.Invalid, "", "invalid request: %w", err)
	}
	return nil
}

func checkMessage(m protoreflect.Message) error {
	if len(m.GetUnknown()) > 0 {
		m.SetUnknown(nil)
	}
	for _, f := range fieldsToValidate(m.Descriptor()) {
		if !m.Has(f.desc) {
			continue
		}
		if err := f.check(m); err != nil {
			return fmt.Errorf("%s: %w", f.desc.Name(), err)
		}
	}
	return nil
}

// fieldValidator enforces the limits on one variable-size protobuf field.
type fieldValidator struct {
	desc protoreflect.FieldDescriptor
	rule stringRule
}

var fieldCache sync.Map // message descriptor to []fieldValidator

func fieldsToValidate(message protoreflect.MessageDescriptor) []fieldValidator {
	if cached, ok := fieldCache.Load(message); ok {
		return cached.([]fieldValidator)
	}
	var fields []fieldValidator
	for i := range message.Fields().Len() {
		desc := message.Fields().Get(i)
		name := string(desc.Name())
		qualified := string(message.Name()) + "." + name
		variable := desc.IsList() || desc.Message() != nil || desc.Kind() == protoreflect.StringKind
		if checkedByHandler[qualified] || !variable && name != "csr_pem" {
			continue
		}
		f := fieldValidator{desc, ruleFromValidator(Identifier)}
		for _, key := range []string{name, qualified} {
			if rule := stringRules[key]; rule != nil {
				f.rule = rule
			}
		}
		fields = append(fields, f)
	}
	fieldCache.Store(message, fields)
	return fields
}

func (f fieldValidator) check(m protoreflect.Message) (err error) {
	value := m.Get(f.desc)
	switch {
	case f.desc.IsList() && value.List().Len() > maxElements,
		f.desc.IsMap() && value.Map().Len() > maxElements:
		return fmt.Errorf("more than %d elements", maxElements)
	case f.desc.IsList():
		list := value.List()
		for i := 0; i < list.Len() && err == nil; i++ {
			err = f.checkValue(f.desc.Kind(), list.Get(i), func(v protoreflect.Value) { list.Set(i, v) })
		}
		return err
	case f.desc.IsMap():
		return f.checkMap(value.Map())
	default:
		return f.checkValue(f.desc.Kind(), value, func(v protoreflect.Value) { m.Set(f.desc, v) })
	}
}

func (f fieldValidator) checkMap(entries protoreflect.Map) error {
	for key, value := range entries.Range {
		set := func(v protoreflect.Value) { entries.Set(key, v) }
		err := cmp.Or(Identifier(key.String()), f.checkValue(f.desc.MapValue().Kind(), value, set))
		if err != nil {
			return err
		}
	}
	return nil
}

// checkValue validates one value of the field, and calls set if the field's rule rewrites it.
func (f fieldValidator) checkValue(kind protoreflect.Kind, v protoreflect.Value, set func(protoreflect.Value)) error {
	switch kind {
	case protoreflect.MessageKind:
		return checkMessage(v.Message())
	case protoreflect.BytesKind:
		return checkLength(len(v.Bytes()), maxCSRBytes)
	case protoreflect.StringKind:
		s, err := f.rule(v.String())
		if s != v.String() {
			set(protoreflect.ValueOfString(s))
		}
		return err
	default:
		return nil
	}
}

// Unary is a gRPC interceptor that enforces the field limits of [Request] on unary calls.
func Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if err := Request(req); err != nil {
		return nil, errcode.ToGRPC(err)
	}
	return next(ctx, req)
}

// Stream is a gRPC interceptor that enforces the field limits of [Request] on each received message.
func Stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	return next(srv, validatingStream{ss})
}

type validatingStream struct{ grpc.ServerStream }

func (s validatingStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return errcode.ToGRPC(Request(m))
}
