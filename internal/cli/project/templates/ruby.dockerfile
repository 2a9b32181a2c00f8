FROM docker.io/library/ruby:{{.Version}}
ENV RACK_ENV=production RAILS_ENV=production RAILS_LOG_TO_STDOUT=1 RAILS_SERVE_STATIC_FILES=1 BUNDLE_WITHOUT=development:test
WORKDIR /app
RUN useradd --create-home app && chown app /app
COPY --chown=app . .
RUN bundle install
USER app
{{- if .Assets}}
RUN SECRET_KEY_BASE_DUMMY=1 bundle exec rails assets:precompile
{{- end}}
{{- if .SQLite}}
RUN mkdir -p storage
VOLUME /app/storage
{{- end}}
{{template "procfile"}}
CMD {{shell .Command}}
