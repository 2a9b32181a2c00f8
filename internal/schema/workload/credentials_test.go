package workload

import (
	"slices"
	"strings"
	"testing"
)

func TestHideCredentials(t *testing.T) {
	for command, want := range map[string]string{
		"serve|--password|plum|--port|80":                        "serve|--password|(hidden)|--port|80",
		"redis-server|--requirepass|plum":                        "redis-server|--requirepass|(hidden)",
		"serve|--api-key=plum|--db-pass|plum":                    "serve|(hidden)|--db-pass|(hidden)",
		"sh|-c|exec serve --auth-token 'plum'":                   "sh|-c|(hidden)",
		"serve|postgres://app:plum@db":                           "serve|(hidden)",
		"curl|-H|X-Key: Bearer plum":                             "curl|-H|(hidden)",
		"pay|sk_test_plumtree|task-queue-for-nightly-reports":    "pay|(hidden)|task-queue-for-nightly-reports",
		"serve|--no-password|--verbose":                          "serve|--no-password|--verbose",
		"serve|--bypass|cache|--keyspace|shop":                   "serve|--bypass|cache|--keyspace|shop",
		"serve|--token-file|/run/token":                          "serve|--token-file|/run/token",
		"mysqladmin|ping|-h|db|-pplum":                           "mysqladmin|ping|-h|db|(hidden)",
		"sh|-c|redis-cli -a plum ping":                           "sh|-c|(hidden)",
		"curl|-fsu|ada:plum|http://db/":                          "curl|-fsu|(hidden)|http://db/",
		"curl|-H|X-Api-Key: plum|-d|api_key=pear|-b|session=fig": "curl|-H|(hidden)|-d|(hidden)|-b|(hidden)",
		"flower|--basic_auth=ada:plum|--master-key|pear":         "flower|(hidden)|--master-key|(hidden)",
		"psql|-c|ALTER USER app PASSWORD 'plum'":                 "psql|-c|(hidden)",
		"sshpass|-pplum|ssh|db":                                  "sshpass|(hidden)|ssh|db",
		"/usr/bin/mysql|-uroot|-proot":                           "/usr/bin/mysql|-uroot|(hidden)",
		"curl|-H|X-Api-Key:plum":                                 "curl|-H|(hidden)",
		"serve|--key|/etc/tls.key|--author|ada":                  "serve|--key|/etc/tls.key|--author|ada",
		"serve|-p8080|-u|1000:1000|-a|all":                       "serve|-p8080|-u|1000:1000|-a|all",
	} {
		if got := HideCredentials(strings.Split(command, "|")); !slices.Equal(got, strings.Split(want, "|")) {
			t.Errorf("%s becomes %q, want %s", command, got, want)
		}
	}
}

func TestCredentialsIn(t *testing.T) {
	for command, want := range map[string]string{
		"serve|--password|plum":                                             "plum",
		"sh|-c|DB_PASSWORD=plum; exec serve":                                "plum",
		"sh|-c|export API_TOKEN='plum' && serve":                            "plum",
		"curl|-H|Authorization: Bearer plum":                                "plum",
		"sh|-c|migrate 'postgres://app:plum@db' up":                         "postgres://app:plum@db",
		"serve|postgres://app:it's@db":                                      "postgres://app:it's@db",
		"serve|--upstream=auth-token:8080|PWD=/app":                         "",
		"sh|-c|echo missing bearer token; get https://example.com/@scope/x": "",
		"sh|-c|mariadb-dump -uroot -p'plum' shop":                           "plum",
		"mongosh|-u|ada|-p|plum":                                            "plum",
		"curl|--user|ada:plum|http://db/":                                   "plum",
		`sh|-c|mysql -p"$PW" --port=3306 && mkdir -pv /x`:                   "",
		"serve|--auth|basic|--master-key|plumtree":                          "plumtree",
		"serve|--routing-key|orders.created|--auth|ada:plumtree":            "ada:plumtree",
		"api|--db|mongo|-p|8080":                                            "",
		"wait-for|mysql|--|app|-profile|prod":                               "",
		"mysqld|--port|3306":                                                "",
		"sh|-c|STRIPE=sk_test_plumtree pay":                                 "sk_test_plumtree",
		`sh|-c|PGPASSWORD="$DB_PASSWORD" psql`:                              "",
		"sh|-c|PORT=8080 serve https://example.com/?a":                      "",
	} {
		if got := CredentialsIn(strings.Split(command, "|")); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s has the credentials %q, want %q", command, got, want)
		}
	}
}

func TestQueryCredentials(t *testing.T) {
	for path, want := range map[string]string{"/up?api_key=plum&full=1": "plum", "/up?auth=plum": "plum", "/up?full=1": "", "/key": ""} {
		if got := QueryCredentials(path); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s has the credentials %q, want %q", path, got, want)
		}
	}
}
