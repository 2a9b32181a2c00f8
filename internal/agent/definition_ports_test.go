package agent

import (
	"cmp"
	"fmt"
	"testing"
)

func TestDefinition_TakesPortsAsAMappingOrAsConsulsList(t *testing.T) {
	const web, admin = `{"Name": "web", "Port": 80, "Default": true}`, `{"Name": "admin", "Port": 81, "Default": false}`
	for fields, want := range map[string]string{ // the main and further ports, or "" for an error
		`"Port": 80, "Ports": {"admin": 81}`:                                "80 map[admin:81]",
		`"Port": 80, "Ports": null`:                                         "80 map[]",
		`"Port": 80, "Ports": []`:                                           "80 map[]",
		`"Ports": [` + admin + `, ` + web + `]`:                             "80 map[admin:81]",
		`"Port": 80, "Ports": [` + web + `]`:                                "80 map[]",
		`"Port": 82, "Ports": [` + web + `]`:                                "",
		`"Ports": [` + admin + `]`:                                          "",
		`"Ports": [` + web + `, ` + admin + `, ` + admin + `]`:              "",
		`"Ports": [` + web + `, {"Name": "b", "Port": 2, "Default": true}]`: "",
		`"Ports": [` + web + `, {"Name": "b"}]`:                             "",
		`"Port": 80, "Ports": 81`:                                           "",
	} {
		text := `{"Name": "app", ` + fields + `}`
		check := func(source string, e *registration, err error) {
			var got string
			if err == nil {
				got = fmt.Sprint(e.Port, " ", e.Ports)
			}
			if got != want {
				t.Errorf("%s from %s: got %q, %v; want %q", fields, source, got, err, want)
			}
		}
		var d definition
		decodeErr := decodeDefinition([]byte(text), &d)
		e, err := d.registration(t.Context())
		check("the API", e, cmp.Or(decodeErr, err))

		all, err := parseFile(t.Context(), "f", []byte(`{"service": `+text+`}`))
		check("the file", append(all, nil)[0], err)
	}
}
