package agent

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/consul"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
)

const maxDefinitionBytes = 64 << 10

// consulRegistration serves the part of Consul's API by which programs register themselves.
type consulRegistration struct {
	*Registrar
	node string
}

// ConsulHandler returns the handler for [consul.Config.Registration]. A workload may register only the
// service of its own name. Programs without a token count as one workload that may register any service, but
// only if allowAnonymous is set and the agent has no tokens.
func (a *Agent) ConsulHandler(allowAnonymous bool) http.Handler {
	h, mux := consulRegistration{a.cfg.Registrar, a.cfg.Name}, http.NewServeMux()
	for pattern, serve := range map[string]func(r *http.Request, workload string) (any, error){
		"PUT /v1/agent/service/register":            h.register,
		"PUT /v1/agent/service/deregister/{id...}":  h.deregister,
		"PUT /v1/agent/service/maintenance/{id...}": h.maintenance,
		"GET /v1/agent/service/{id...}":             h.service,
		"GET /v1/agent/services":                    h.services,
		"GET /v1/agent/checks":                      h.checks,
		"PUT /v1/agent/check/register":              h.registerCheck,
		"PUT /v1/agent/check/deregister/{id...}":    h.deregisterCheck,
		"PUT /v1/agent/check/{verb}/{id...}":        h.updateCheck,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			var result any
			var err error
			switch id, query := consul.IdentityFrom(r.Context()), r.URL.Query(); {
			case h.Registrar == nil:
				err = errcode.New(errcode.Forbidden, JoinHint, "this agent cannot register programs")
			case id.Anonymous && (!allowAnonymous || len(a.cfg.Tokens) > 0):
				err = errcode.New(errcode.Forbidden, "use an agent with --tokens, and send the token of a workload with the service's name",
					"programs without a token cannot register here")
			case query.Has("filter") || query.Has("hash"):
				err = errcode.New(errcode.Invalid, "remove them", "this endpoint does not support the parameters filter and hash")
			default:
				r.Body = http.MaxBytesReader(w, r.Body, maxDefinitionBytes)
				result, err = serve(r, cmp.Or(id.Workload, AnonymousWorkload))
			}
			if a.countRequest("ConsulRegistration", err); err != nil {
				consul.WriteError(w, err)
			} else if result != nil {
				writeJSON(w, result)
			}
		})
	}
	return mux
}

// JoinHint says how to get an agent that can register programs.
const JoinHint = "start it with a token from `fairlead token create --role agent`, or with --attest, instead of --identity"

func decodeBody(r *http.Request, out any) error {
	text, err := io.ReadAll(r.Body)
	if err == nil {
		err = decodeDefinition(text, out)
	}
	if err != nil {
		return errcode.New(errcode.Invalid, "", "cannot decode the request: %w", err)
	}
	return nil
}

func (h consulRegistration) register(r *http.Request, workload string) (any, error) {
	var d definition
	if err := decodeBody(r, &d); err != nil {
		return nil, err
	}
	e, err := d.registration(r.Context())
	switch {
	case err != nil:
		return nil, errcode.New(errcode.Invalid, "", "cannot register %s: %w", d.Name, err)
	case workload != AnonymousWorkload && workload != e.Service:
		return nil, errcode.New(errcode.Forbidden, "add a token for the workload "+e.Service+" to the agent's --tokens file",
			"workload %s may register only the service of that name, not %s", workload, e.Service)
	case e.Address.IsValid() && e.Address != h.cfg.Advertise && !isLocal(e.Address):
		return nil, errcode.New(errcode.Invalid, "run an agent on each machine, or declare a static source", "%s is not this machine", e.Address)
	}
	e.Workload = workload
	h.mu.Lock()
	defer h.mu.Unlock()
	own := 0
	for _, old := range h.Registrations {
		if err := checkRival(e, old); err != nil {
			return nil, err
		} else if old.Workload == workload && !e.collides(old) {
			own++
		}
	}
	if own >= maxRegistrations {
		return nil, errcode.New(errcode.Exhausted, "deregister some", "workload %s has reached the limit of %d registrations", workload, maxRegistrations)
	}
	removed := h.replace([]*registration{e}, func(*registration) bool { return false })
	for _, old := range removed {
		for _, c := range old.Checks {
			keep := c.Type == checkMaintenance || !r.URL.Query().Has("replace-existing-checks") && len(e.Checks) < maxChecks
			if keep && old.ID == e.ID && e.check(c.ID) == nil {
				e.Checks = append(e.Checks, c)
			}
		}
	}
	if err = h.save(); err == nil {
		if h.awaitRound(context.WithoutCancel(r.Context())); !isRefusal(e.err) {
			return nil, nil
		}
		err = errcode.New(errcode.Forbidden, errcode.HintOf(e.err), "the control plane refused the registration: %w", e.err)
	}
	if slices.Contains(h.Registrations, e) { // undo it, unless a later request has replaced it
		h.replace(nil, func(x *registration) bool { return x == e })
		for _, old := range removed {
			if !slices.ContainsFunc(h.Registrations, old.collides) {
				h.Registrations = append(slices.Clip(h.Registrations), old)
				h.renewNow(old)
			}
		}
		_ = h.save() // it logs a failure
	}
	return nil, err
}

// checkRival returns an error if e would replace another's registration, or repeats one of its checks' IDs.
func checkRival(e, old *registration) error {
	if e.collides(old) && e.Workload != old.Workload {
		return errcode.New(errcode.Forbidden, "choose another ID and port", "the ID or the port is registered by another workload, or by the agent's file")
	}
	for _, c := range e.Checks {
		if !e.collides(old) && old.check(c.ID) != nil {
			return errcode.New(errcode.Invalid, "choose another ID", "check %q belongs to another service", c.ID)
		}
	}
	return nil
}

func (e *registration) check(id string) *check {
	if i := slices.IndexFunc(e.Checks, func(c *check) bool { return c.ID == id }); i >= 0 {
		return e.Checks[i]
	}
	return nil
}

// owned returns the workload's registration that has a service ID or, if noun is "check", a check ID.
func (h consulRegistration) owned(workload, noun, id string) (*registration, error) {
	for _, e := range h.Registrations {
		switch found := noun == "check" && e.check(id) != nil || noun != "check" && e.ID == id; {
		case found && e.Workload == workload:
			return e, nil
		case found && e.Workload == "":
			return nil, errcode.New(errcode.Forbidden, "edit the file", "%s %q is in the agent's --register file", noun, id)
		}
	}
	return nil, errcode.New(errcode.NotFound, "register it first", "Unknown %s ID %q", noun, id) // clients look for these words
}

func (h consulRegistration) deregister(r *http.Request, workload string) (any, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e, err := h.owned(workload, "service", r.PathValue("id"))
	if err != nil {
		return nil, err
	}
	before := h.Registrations
	h.replace(nil, func(x *registration) bool { return x == e })
	if err := h.save(); err != nil {
		h.Registrations = before
		return nil, err
	}
	h.awaitRound(r.Context()) // the program may stop as soon as it has the response
	return nil, nil
}

// setCheck durably replaces, adds or, if c is nil, removes one of a registration's checks.
func (h consulRegistration) setCheck(e *registration, id string, c *check) error {
	before := e.Checks
	checks := slices.DeleteFunc(slices.Clone(before), func(x *check) bool { return x.ID == id })
	if c != nil {
		if len(checks) >= maxChecks && c.Type != checkMaintenance {
			return errcode.New(errcode.Invalid, "deregister some", "service %s has reached the limit of %d checks", e.ID, maxChecks)
		}
		c.start()
		checks = append(checks, c)
	}
	e.Checks, h.unsaved = checks, true
	if err := h.save(); err != nil {
		e.Checks = before
		return err
	}
	h.renewNow(e)
	return nil
}

func (h consulRegistration) maintenance(r *http.Request, workload string) (any, error) {
	enable, err := strconv.ParseBool(r.URL.Query().Get("enable"))
	if err != nil {
		return nil, errcode.New(errcode.Invalid, "", "the parameter enable must be true or false")
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	e, err := h.owned(workload, "service", r.PathValue("id"))
	if err != nil {
		return nil, err
	}
	var c *check
	id := "_service_maintenance:" + e.ID
	if enable {
		c = &check{ID: id, Name: "Service Maintenance Mode", Notes: validate.Detail(r.URL.Query().Get("reason")), Type: checkMaintenance, Status: critical}
	}
	if err = h.setCheck(e, id, c); err == nil {
		h.awaitRound(r.Context())
	}
	return nil, err
}

func (h consulRegistration) registerCheck(r *http.Request, workload string) (any, error) {
	var d checkDefinition
	if err := decodeBody(r, &d); err != nil {
		return nil, err
	}
	if d.ServiceID == "" || d.Name == "" || d.Kind != "" {
		return nil, errcode.New(errcode.Invalid, "", "a check needs a Name and a ServiceID: checks of the whole node are not supported")
	}
	c, err := d.check(r.Context(), d.Name, program{})
	if c == nil {
		return nil, errcode.New(errcode.Invalid, "", "invalid check: %v", cmp.Or[any](err, "set one of HTTP, TCP, GRPC and TTL"))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	e, err := h.owned(workload, "service", d.ServiceID)
	if err != nil {
		return nil, err
	}
	changed := &registration{program: e.program, Checks: []*check{c}}
	for _, old := range h.Registrations {
		if err := checkRival(changed, old); err != nil {
			return nil, err
		}
	}
	changed.inherit(e)
	return nil, h.setCheck(e, c.ID, c)
}

func (h consulRegistration) deregisterCheck(r *http.Request, workload string) (any, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e, err := h.owned(workload, "check", r.PathValue("id"))
	if err != nil {
		return nil, err
	}
	return nil, h.setCheck(e, r.PathValue("id"), nil)
}

func (h consulRegistration) updateCheck(r *http.Request, workload string) (any, error) {
	update := struct{ Status, Output string }{
		map[string]string{"pass": passing, "warn": warning, "fail": critical}[r.PathValue("verb")], r.URL.Query().Get("note"),
	}
	if r.PathValue("verb") == "update" {
		if err := decodeBody(r, &update); err != nil {
			return nil, err
		}
	}
	if !slices.Contains(checkStatuses, update.Status) {
		return nil, errcode.New(errcode.Invalid, "use pass, warn or fail, or update with the Status passing, warning or critical", "unknown status")
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	e, err := h.owned(workload, "check", r.PathValue("id"))
	if err != nil {
		return nil, err
	}
	c := e.check(r.PathValue("id"))
	if c.Type != checkTTL {
		return nil, errcode.New(errcode.NotFound, "register it with one", "check %q does not have associated TTL", c.ID) // as above
	}
	c.due = time.Now().Add(c.Interval)
	h.setStatus(e, c, update.Status, validate.Detail(update.Output))
	_ = h.save() // it logs a failure; a full disk must not make the program fail its check
	return nil, nil
}

// describeAll returns Consul's descriptions of the services and checks of the workload and of the file, by ID.
func (h consulRegistration) describeAll(workload string) (services, checks map[string]any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	services, checks = map[string]any{}, map[string]any{}
	for _, e := range h.Registrations {
		if e.Workload != workload && e.Workload != "" {
			continue
		}
		address, _ := e.Address.MarshalText() // empty for the default
		tags, meta := append([]string{}, e.Tags...), e.Labels
		if meta == nil {
			meta = map[string]string{}
		}
		services[e.ID] = map[string]any{
			"ID": e.ID, "Service": e.Service, "Address": string(address), "Port": e.Port, "Tags": tags, "Meta": meta,
			"Weights": map[string]int{"Passing": 1, "Warning": 1}, "EnableTagOverride": false,
		}
		for _, c := range e.Checks {
			checks[c.ID] = map[string]any{
				"Node": h.node, "CheckID": c.ID, "Name": c.Name, "Status": cmp.Or(c.Status, critical), "Notes": c.Notes, "Output": c.output,
				"ServiceID": e.ID, "ServiceName": e.Service, "ServiceTags": tags, "Type": c.Type,
			}
		}
	}
	return services, checks
}

func (h consulRegistration) services(_ *http.Request, workload string) (any, error) {
	services, _ := h.describeAll(workload)
	return services, nil
}

func (h consulRegistration) checks(_ *http.Request, workload string) (any, error) {
	_, checks := h.describeAll(workload)
	return checks, nil
}

func (h consulRegistration) service(r *http.Request, workload string) (any, error) {
	if services, _ := h.describeAll(workload); services[r.PathValue("id")] != nil {
		return services[r.PathValue("id")], nil
	}
	return nil, errcode.New(errcode.NotFound, "", "unknown service ID %q", r.PathValue("id"))
}
