# Settings of fairlead@up.service. Each key is a flag of `fairlead up --help`.
# Every user can read this file, so put FAIRLEAD_STORE and AWS keys in /etc/fairlead/up.env, with mode 0600.

# Run each service as its own unprivileged user.
isolate: true

# Serve the public, with certificates from Let's Encrypt. By default, only 127.0.0.1:8080 is served.
#gateway: ":80"
#https: ":443"
#acme-email: ops@example.com

# Accept `fairlead auth login` from other machines.
#api: 10.0.0.5:7700

# Also let other servers join, over a private network.
#host-listen: 10.0.0.5:7702
#advertise: 10.0.0.5
