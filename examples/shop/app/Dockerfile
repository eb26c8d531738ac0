FROM python:3.13-slim
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir --requirement requirements.txt
COPY --chown=nobody:nogroup . .
USER nobody
ENV PYTHONUNBUFFERED=1
# After SIGTERM, gunicorn finishes the open requests. Docker kills it after 10 seconds.
CMD ["gunicorn", "--bind=0.0.0.0:8000", "--threads=8", "--graceful-timeout=8", "web:app"]
