# Settings of fairlead@control.service. Each key is a flag of `fairlead control --help`.
# Every user can read this file, so put FAIRLEAD_STORE and AWS keys in /etc/fairlead/control.env, with mode 0600.

# The address that other roles and `fairlead auth login` connect to. The default is 127.0.0.1:7700.
#api: 10.0.0.5:7700

# The region cannot be changed after the first start.
#region: eu-west

# Replicas share a PostgreSQL database (FAIRLEAD_STORE), a bucket, the CA and the secret key.
#bucket: s3://fairlead-prod
