# The chat as the image of a worker. From the root of the checkout:
#   docker build --file workers/example/Dockerfile --tag chat .

FROM node:26-trixie-slim
WORKDIR /chat
COPY workers/node /package
RUN npm install --prefix . --install-links --no-audit --no-fund /package socket.io@4.8
COPY workers/example/chat.js ./
USER 1000:1000
ENV NODE_ENV=production
# Without npm or a shell before it, the worker gets SIGTERM and hands its clients over.
CMD ["node", "chat.js"]
