FROM node:26-slim
WORKDIR /app
COPY package.json .
RUN npm install --omit=dev
COPY . .
USER node
CMD ["node", "server.js"]
